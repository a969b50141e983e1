"""pydantic models as values, jobs and memoized arguments. Only the tests import pydantic, to keep collection fast."""

import subprocess
import sys
from dataclasses import dataclass
from datetime import date
from typing import Generic, TypeVar

import pytest

import huton.sync
from huton._api.codecs import make_coder

T = TypeVar("T")


@pytest.fixture
def pydantic():
    import pydantic

    return pydantic


@pytest.mark.parametrize("codec", ["json", "msgpack"])
def test_models_are_read_back_unchanged(pydantic, codec: str) -> None:
    class User(pydantic.BaseModel, strict=True, extra="forbid"):
        name: str = pydantic.Field(validation_alias="login", serialization_alias="userName")
        days: tuple[date, ...]

        @pydantic.computed_field
        def initial(self) -> str:
            return self.name[0]

    class Page(pydantic.BaseModel, Generic[T]):
        items: list[T]

    @dataclass
    class Team:
        lead: User | None

    ada, numbers = User(login="ada", days=(date(1815, 12, 10),)), pydantic.RootModel[set[int]]
    cases = {User: ada, list[User]: [ada], Team: Team(ada), Page[User]: Page(items=[ada]), numbers: numbers({1})}
    for kind, value in [*cases.items(), (Team, Team(None))]:
        coder = make_coder(codec, kind)
        assert coder.decode(b"key", coder.encode(value)) == value


def test_values_that_cannot_be_read_back_are_refused(pydantic) -> None:
    class Login(pydantic.BaseModel):
        tries: int = 0
        passwords: tuple[pydantic.SecretStr, ...] = ()
        tokens: frozendict[str, pydantic.SecretStr] = frozendict()

    type Alias = Login
    for value, message in [
        ({"tries": 1}, "expected Login, got dict"),
        (Login.model_construct(tries="many"), "valid integer|Expected `int`"),
        (Login(passwords=["secret"]), "masks a SecretStr"),
        (Login(tokens={"a": "secret"}), "masks a SecretStr"),
    ]:
        for coder in (make_coder(None, Login), make_coder("plain-json", Login), make_coder(None, Alias)):
            with pytest.raises(huton.InvalidRequest, match=message):
                coder.encode(value)


def test_equal_models_are_the_same_member_of_a_set(pydantic) -> None:
    class Tags(pydantic.BaseModel):
        numbers: set[int]
        counts: dict[str, int]

    first, second = Tags(numbers=[0, 8], counts={"a": 1, "b": 2}), Tags(numbers=[8, 0], counts={"b": 2, "a": 1})
    for coder in (make_coder(None, Tags), make_coder("msgpack")):
        assert coder.encode_member(first) == coder.encode_member(second)


@pytest.mark.real_time
def test_models_are_jobs_and_memoized_arguments_and_results(pydantic, tmp_path) -> None:
    class Site(pydantic.BaseModel, extra="allow"):
        url: pydantic.HttpUrl = pydantic.HttpUrl("https://example.org")
        _owner: str = ""

    calls, sites = [], [Site(), Site(url="https://example.com"), Site(extra=1), Site(extra=2), Site()]
    sites[-1]._owner = "ada"
    with huton.sync.open(tmp_path, shared=False) as node:

        @node.bucket("cache", type=Site, codec="exact-json").memoize(ttl=600)
        def copy(site):
            calls.append(site)
            return site

        assert [copy(site) for site in sites * 2][5:9] == sites[:4]
        assert calls == sites

        class Counter(pydantic.BaseModel):
            @node.bucket("cache", codec="json").memoize(ttl=600)
            def count(self):
                return 1

        assert Counter().count() == 1

        jobs = node.queue("jobs", type=Site)
        jobs.put(sites[1])
        jobs.work(lambda job: calls.append(job.value), burst=True)
        assert calls[5:] == [sites[1]]


@pytest.mark.slow
@pytest.mark.real_time
def test_huton_imports_none_of_the_libraries() -> None:
    program = "import sys, huton._api.memoize.decorator; assert not {'pydantic', 'numpy', 'pandas'} & set(sys.modules)"
    subprocess.run([sys.executable, "-c", program], check=True)


def test_a_subclass_of_a_class_that_is_defined_after_its_use_runs_its_hook(pydantic, monkeypatch) -> None:
    class Wallet(pydantic.BaseModel):
        card: LaterCard  # noqa: F821

    class Card(pydantic.BaseModel):
        number: str

    class Checked(Card):
        def model_post_init(self, _):
            checked.append(self.number)

    checked = []
    monkeypatch.setitem(globals(), "LaterCard", Card)
    coder = make_coder(None, Wallet, None)
    data = coder.encode(Wallet(card=Checked(number="1")))
    checked.clear()

    assert type(coder.decode(b"key", data).card) is Checked
    assert checked == ["1"]
