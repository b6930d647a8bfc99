"""A lock as the decorator of a function."""

import asyncio
import dataclasses
import functools
import inspect
import pickle
import subprocess
import sys
from types import SimpleNamespace
from uuid import UUID

import cloudpickle
import pytest
import trio

import coord
from tests.client.recipes.async_rig import run_scenario
from tests.client.recipes.blocking_rig import a_client, served


@pytest.fixture
def client():
    with served() as (_, listener), a_client(listener) as client:
        yield client


def test_a_bound_method_and_a_partial_are_functions_too(client):
    class Account:
        def pay(self, number):
            return list(coord.current_lock().fences)

    for function in (Account().pay, functools.partial(Account.pay, None)):
        assert client.lock("a/{number}")(function)(7) == ["a/7"]
    with pytest.raises(ValueError, match="it has none"):
        client.lock("a/{number}")(lambda: None)


def test_the_name_is_made_from_the_arguments(client):
    @client.lock("account/{account_id}/{currency}")
    def pay(account_id, amount, *, currency="EUR"):
        """Pay."""
        client.put("paid", b"%d" % amount, fence=coord.current_lock())
        return list(coord.current_lock().fences)

    assert pay(7, 1) == pay(b"7", 2) == pay(amount=3, account_id="7") == ["account/7/EUR"]
    assert pay(UUID(int=1), 4, currency="{x}") == ["account/00000000-0000-0000-0000-000000000001/{x}"]
    assert (pay.__name__, pay.__doc__) == ("pay", "Pay.")
    assert str(inspect.signature(pay)) == "(account_id, amount, *, currency='EUR')"
    assert not list(client.range("account/", prefix=True))
    with pytest.raises(RuntimeError, match="only inside a function"):
        coord.current_lock()


def test_a_field_may_have_attributes_items_and_a_format(client):
    class Shop:
        id = 3

        @client.lock(b"{{x}}/{self.id:0{width}}/{order[number]!r}")
        def ship(self, order, width=2):
            return coord.current_lock().name

    assert Shop().ship({"number": "n"}) == "lock \"{x}/03/'n'\""


@pytest.mark.parametrize(
    ("make", "key"),
    [
        (lambda source: source.read_lock("a/{n}"), b"a/1/read/"),
        (lambda source: source.write_lock("a/{n}"), b"a/1/write/"),
        (lambda source: source.semaphore("a/{n}", 2, value=b"me"), b"a/1/"),
    ],
)
def test_each_kind_decorates_also_under_a_session(client, make, key):
    with client.session() as session:
        for source in (client, session):
            lock = make(source)(lambda n: coord.current_lock())(1)
            assert lock.key.startswith(key)
            assert lock.name.endswith(" 'a/1'")


def test_several_names_are_taken_in_the_order_of_their_values(client):
    transfer = client.lock("account/{source}", "account/{target}")(lambda source, target: coord.current_lock().fences)
    assert list(transfer(2, 1)) == ["account/1", "account/2"]
    assert list(transfer(1, 1)) == ["account/1"]


def test_options_hold_for_each_call(client):
    @client.lock("tree/{root}", reentrant=True, wait=0)
    def walk(root, depth):
        fence = coord.current_lock().fence
        below = walk(root, depth - 1) if depth else []
        coord.current_lock().check()
        return [fence, *below]

    assert len(set(walk("r", 3))) == 1
    with client.session() as session, session.lock("tree/r"), pytest.raises(coord.LockTaken):
        walk("r", 0)


def test_an_async_function_holds_its_lock_while_it_runs(client):
    steps = []

    @client.lock("view/{number}")
    async def view(number):
        steps.append(coord.current_lock().fence)
        await asyncio.sleep(0.02)
        steps.append(coord.current_lock().fence)

    async def serve():
        await asyncio.gather(view(1), view(1))

    assert inspect.iscoroutinefunction(view)
    asyncio.run(serve())
    assert steps[0] == steps[1] < steps[2] == steps[3]


def test_the_async_client_decorates_async_functions():
    async def scenario(node, network, opened):
        @opened[0].lock("job/{number}")
        async def job(number):
            await opened[0].delete(coord.current_lock().key)
            await trio.sleep_forever()

        with pytest.raises(coord.LockLost, match="'job/7'"):
            await job(7)
        with pytest.raises(TypeError, match="can only decorate an async function"):
            opened[0].lock("job")(lambda: None)

    run_scenario(scenario)


@pytest.mark.parametrize("name", ["a/{acount}", "a/{}", "a/{0}", "a/{account", "a}", "{account!x}", "{account:{w}}"])
def test_a_wrong_name_fails_before_any_call(name):
    with pytest.raises(ValueError, match=r"the lock's name .* (\(account, more\)|for a literal brace, write it twice)"):
        coord.connect_sync().lock(name)(lambda account, **more: None)


def test_what_would_run_without_the_lock_is_refused(client):
    def numbers():
        yield 1

    async def async_numbers():
        yield 1

    for generator in (numbers, async_numbers, functools.wraps(numbers)(lambda: numbers())):
        with pytest.raises(TypeError, match="is a generator"):
            client.lock("a")(generator)
    for wrapper in (functools.cache(len), classmethod(len), SimpleNamespace):
        with pytest.raises(TypeError, match="directly above `def`"):
            client.lock("a")(wrapper)
    with pytest.raises(TypeError, match="returned a coroutine"):
        client.lock("a")(lambda: asyncio.sleep(0))()
    with pytest.raises(
        TypeError, match=r"\{user\} in the lock's name is of type object, which has no stable string form"
    ):
        client.lock("a/{user}")(lambda user: None)(object())
    for value, text in (
        ([object()], "type list, which has no stable string form"),
        (lambda: 0, "type function"),
        ({"a"}, "a set"),
    ):
        with pytest.raises(TypeError, match=text):
            client.lock("a/{user}")(lambda user: None)(value)
    client.lock("a/{user}")(lambda user: None)(repr(object()))
    with client.session() as session, pytest.raises(TypeError, match=r"coord\.elected"):
        session.lead("a")(lambda: None)


def names():
    return list(coord.current_lock().fences)


def test_a_constant_name_looks_at_no_signature(client):
    def send(connection, number):
        return [connection, number, *names()]

    injected = functools.wraps(send)(lambda number: send("database", number))
    assert client.lock("{{a}}")(injected)(7) == ["database", 7, "{a}"]
    assert client.lock("a")(max)(1, 2) == 2  # it has no signature


def method_decorator(*decorators):
    """Do what Django's does. `make frameworks` runs the real one."""

    def decorate(method):
        @functools.wraps(method)
        def wrapper(self, *args, **kwargs):
            bound = functools.wraps(method)(functools.partial(method.__get__(self)))
            for decorator in decorators:
                bound = decorator(bound)
            return bound(*args, **kwargs)

        for decorator in decorators:
            decorator(lambda *args, **kwargs: None)
        return wrapper

    return decorate


def test_fields_work_under_method_decorator(client):
    def passing(function):
        return functools.wraps(function)(lambda *args, **kwargs: function(*args, **kwargs))

    class View:
        shop = 3

        @method_decorator(passing, client.lock("{self.shop}/{request}/{number}"))
        def post(self, request, number=1):
            return names()

        @method_decorator(client.lock("a/{number}", "b/{kwargs[number]}"))
        def dispatch(self, request, *args, **kwargs):
            return names()

        @method_decorator(client.lock("a/{number}"))
        async def get(self, number):
            return names()

        @method_decorator(client.lock("a/{number}"))
        def patch(self, request, **kwargs):
            return names()

        @method_decorator(client.lock("a/{numbr}"))
        def put(self, number):
            raise AssertionError

    view = View()
    assert view.post("r", 7) == view.post("r", number=7) == ["3/r/7"]
    assert view.post("r") == ["3/r/1"]
    assert view.dispatch("r", number=7) == ["a/7", "b/7"]
    assert asyncio.run(view.get(7)) == view.patch("r", number=7) == ["a/7"]
    with pytest.raises(ValueError, match=r"contains \{numbr\}"):
        view.put(7)
    with pytest.raises(ValueError, match=r"contains \{number\}"):
        view.dispatch("r", 7)


def test_an_annotation_may_name_a_class_that_does_not_exist_yet(client):
    module = {"client": client, "names": names}
    exec("@client.lock('a/{number}')\ndef merge(number, other: Later) -> Later: return names()", module)
    assert module["merge"](7, None) == ["a/7"]


def test_a_compiled_function_is_a_function(client):
    class CythonFunction:
        __code__ = (lambda number: None).__code__

        def __call__(self, number):
            return names()

    assert client.lock("a/{number}")(CythonFunction())(7) == ["a/7"]


def test_a_pickled_function_shares_the_copy_of_its_client_with_its_lock(coord_endpoints):
    with coord.connect_sync(coord_endpoints, namespace="team/") as client:

        @client.write_lock("a/{number}", wait=0, value=b"worker")
        def work(number):
            with client.write_lock(f"a/{number}", wait=0, reentrant=True) as inner:
                return inner.fence == coord.current_lock().fence, client.get(inner.key).value

        @client.lock("b/{number}", wait=0)
        def refused(number):
            raise AssertionError

        with client.lock("b/7"), pytest.raises(coord.LockTaken):
            pickle.loads(cloudpickle.dumps(refused))(7)
        assert pickle.loads(cloudpickle.dumps(pickle.loads(cloudpickle.dumps(work))))(7) == (True, b"worker")
        with client.session() as session, pytest.raises(TypeError, match="belongs to its client's process"):
            cloudpickle.dumps(session.lock("a")(lambda: None))


@dataclasses.dataclass
class Filters:
    shown: object
    hidden: object = dataclasses.field(default_factory=dict, repr=False)


class NamedFilters(Filters):
    def __str__(self):
        return "named"


@pytest.mark.parametrize("value", [{"b": 1, "a": 2}, [{}], (1, [{2}]), Filters({3}), [Filters(({},))]], ids=str)
def test_a_dict_or_an_inner_set_is_refused(client, value):
    with pytest.raises(TypeError, match=r"^{filters} in the lock's name is or contains a dict or a set"):
        client.lock("report/{filters}")(lambda filters: names())(value)


def test_a_value_whose_text_has_a_fixed_order_is_accepted(client):
    cycle = [1]
    cycle.append(cycle)
    for value in ((1, ["{}"]), cycle, Filters(1), NamedFilters({})):
        assert client.lock("ordered/{filters[0]}")(lambda filters: names())({0: value}) == [f"ordered/{value}"]


TYPED = """
import coord

client = coord.connect_sync()

@client.lock("a/{number}")
def plain(number: int) -> str:
    client.put("k", b"", fence=coord.current_lock())
    return ""

async def main(other: coord.Client) -> None:
    @other.lock("a/{number}")
    async def job(number: int) -> bytes:
        async with client.lock("b") as lock:
            return lock.key

    reveal_type(plain)
    reveal_type(job)
"""


@pytest.mark.slow
def test_a_type_checker_keeps_the_signature(tmp_path):
    (program := tmp_path / "program.py").write_text(TYPED)
    found = subprocess.run([sys.executable, "-m", "mypy", program], capture_output=True, text=True, check=False)
    plain, job, summary = found.stdout.replace("builtins.", "").splitlines()
    assert plain.endswith('"def (number: int) -> str"')
    assert job.endswith('"def (number: int) -> typing.Coroutine[Any, Any, bytes]"')
    assert summary.startswith("Success")
