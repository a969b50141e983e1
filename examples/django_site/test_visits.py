"""The site's tests. Each test process gets an empty temporary directory instead of ``data/django``."""

from django.core.cache import cache
from django.test import SimpleTestCase


class VisitTests(SimpleTestCase):
    """Sessions and counters."""

    def setUp(self) -> None:
        cache.clear()

    def test_each_user_has_a_session(self) -> None:
        for number in range(1, 21):
            assert self.client.get("/visit").json() == {"yours": number, "all": number}
        assert self.client_class().get("/visit").json() == {"yours": 1, "all": 21}


class ClearTests(SimpleTestCase):
    """Clearing the cache."""

    def test_the_session_survives(self) -> None:
        for number in range(1, 21):
            cache.clear()
            assert self.client.get("/visit").json() == {"yours": number, "all": 1}
