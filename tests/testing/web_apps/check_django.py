"""The Django tests, which ``test_web.py`` runs in a separate process."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from huton.testing import open_cluster, simulate


@pytest.mark.parametrize("app", ["django_site:wsgi", "django_site:asgi"])
@simulate(seeds=2, faults="")
def test_instances_share_the_cache_but_not_their_modules(cluster, app) -> None:
    client = cluster.serve(app)
    with ThreadPoolExecutor(6) as pool:
        assert sum(pool.map(lambda _: client.get("/claim").json()["won"], range(6))) == 1
    visits = [client.get(f"http://{member}/visit").json() for member in ("n1", "n2", "n1")]
    assert [(each["instance"], each["session"]) for each in visits] == [(1, 1), (1, 2), (2, 3)]


def test_unhandled_error_fails_the_test() -> None:
    with open_cluster() as cluster, pytest.raises(ZeroDivisionError):
        cluster.serve("django_site:wsgi").get("/raise")


@simulate(seeds=1, faults="")
def test_test_client_works_in_a_program(cluster) -> None:
    import django_site  # noqa: F401  # sets Django up
    from django.test import Client

    won = []
    cluster.start_main(lambda: won.append(Client().get("/claim").json()["won"]))
    cluster.finished()
    assert sorted(won) == [False, False, True]
