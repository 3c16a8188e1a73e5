# SPDX-License-Identifier: Apache-2.0
"""The base classes of the modules that generate.py writes, and the conversion between their classes and JSON.

The annotations of a generated class drive the conversion. Each member of a union is Annotated with its tag."""

import base64
import contextlib
import dataclasses
import datetime
import enum
import functools
import math
import types
import typing
import uuid
from collections.abc import Iterator, Mapping, Set
from typing import Annotated, Any, ClassVar, Generic, Literal, NamedTuple, Self, TypeVar

from ._async_client import AsyncClient, AsyncSubscription, AsyncWatch
from ._client import Client, Subscription, Watch
from ._errors import Error, RequestFailed
from ._messages import Reply, StreamItem, decode_duration

Body = TypeVar("Body", covariant=True)
Source = TypeVar("Source", Subscription, Watch)
AsyncSource = TypeVar("AsyncSource", AsyncSubscription, AsyncWatch)
Key = TypeVar("Key", int, str, uuid.UUID)


class Message:
    """The base class of the generated tables and structs."""

    __slots__ = ()
    _name: ClassVar[str]
    _json_names: ClassVar[Mapping[str, str]] = {}  # Only for the fields that have another name in Python.


class TypedReply(NamedTuple, Generic[Body]):
    """An actor's reply. `body` is None if it sent none. `seq` is as in Reply."""

    body: Body
    seq: int | None


class StreamEvent(NamedTuple, Generic[Body]):
    """An event. A subscription from `position` continues after it."""

    kind: Literal["event"]
    position: str
    body: Body


class StreamNotice(NamedTuple):
    """A notice that events are missing. See StreamItem."""

    kind: Literal["gap", "reset"]
    position: str


class Refused(RequestFailed):
    """The actor refused the call with the error `body`. Nothing changed."""

    body: Message


class UnknownMessage(Error):
    """A reply, refusal or event does not match the generated classes. `type` and `body` are as in Reply."""

    def __init__(self, type: str, body: Any):
        super().__init__(type, body)
        self.type, self.body = type, body

    def __str__(self) -> str:
        return f"the generated classes cannot hold this {self.type}; generate them from the running release"


class _Decoder:
    """Converts results to the generated classes of one module."""

    def __init__(self, messages: Mapping[str, type[Message]]):
        self._messages = messages

    def reply(self, reply: Reply, executed: Literal["no", "yes"] = "no") -> TypedReply[Any]:
        body = None if reply.type is None else self._message(reply.type, reply.body, reply.seq, executed)
        return TypedReply(body, reply.seq)

    def item(self, item: StreamItem) -> StreamEvent[Any] | StreamNotice:
        if item.kind != "event":
            return StreamNotice(item.kind, item.position)
        assert item.type is not None
        return StreamEvent(item.kind, item.position, self._message(item.type, item.body))

    @contextlib.contextmanager
    def refusals(self) -> Iterator[None]:
        """Raises a refusal as Refused."""
        try:
            yield
        except RequestFailed as error:
            if error.refusal is None:
                raise
            refused = Refused(*error.args)
            refused.body = self._message(error.refusal["type"], error.refusal["body"], error.seq)
            refused.seq = error.seq
            raise refused from None

    def _message(self, name: str, body: Any, seq: int | None = None, executed: Literal["no", "yes"] = "no") -> Message:
        try:
            message: Message = _decode_message(self._messages[name], body)
        except (ArithmeticError, LookupError, TypeError, ValueError) as cause:
            error = UnknownMessage(name, body)
            error.seq, error.executed = seq, executed
            raise error from cause
        return message


class _TypedReader(Generic[Source]):
    def __init__(self, source: Source, decoder: _Decoder):
        self._source: Source = source
        self._decoder = decoder

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __iter__(self) -> Self:
        return self

    def close(self) -> None:
        """Ends the iteration, even if another thread is waiting for an item."""
        self._source.close()


class TypedSubscription(_TypedReader[Subscription], Generic[Body]):
    """Like Subscription, with generated classes. After UnknownMessage, iteration continues with the next item."""

    def __next__(self) -> StreamEvent[Body] | StreamNotice:
        return self._decoder.item(next(self._source))


class TypedWatch(_TypedReader[Watch], Generic[Body]):
    """Like Watch, with generated classes. After UnknownMessage, iteration continues with the next reply."""

    def __next__(self) -> TypedReply[Body]:
        with self._decoder.refusals():
            return self._decoder.reply(next(self._source))


class _AsyncTypedReader(Generic[AsyncSource]):
    def __init__(self, source: AsyncSource, decoder: _Decoder):
        self._source: AsyncSource = source
        self._decoder = decoder

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    def __aiter__(self) -> Self:
        return self

    def close(self) -> None:
        """Ends the iteration, even if another task is waiting for an item."""
        self._source.close()


class AsyncTypedSubscription(_AsyncTypedReader[AsyncSubscription], Generic[Body]):
    """Like TypedSubscription, for `async for`."""

    async def __anext__(self) -> StreamEvent[Body] | StreamNotice:
        return self._decoder.item(await anext(self._source))


class AsyncTypedWatch(_AsyncTypedReader[AsyncWatch], Generic[Body]):
    """Like TypedWatch, for `async for`."""

    async def __anext__(self) -> TypedReply[Body]:
        with self._decoder.refusals():
            return self._decoder.reply(await anext(self._source))


class _BaseActor:
    _name: ClassVar[str]
    _messages: ClassVar[Mapping[str, type[Message]]]
    key: Any

    @property
    def _decoder(self) -> _Decoder:
        return _Decoder(self._messages)

    def _call(self, message: Message) -> tuple[str, Any, str, dict[str, Any]]:
        """Returns the arguments of a client's method."""
        return self._name, self.key, message._name, _encode_message(message)


class Actor(_BaseActor, Generic[Key]):
    """The base class of the generated actor types. An instance refers to one actor, and threads can share it.

    Its methods work as those of Client do. They also raise Refused and UnknownMessage."""

    def __init__(self, client: Client, key: Key):
        self.client = client
        self.key: Key = key

    def _request(self, message: Message, idempotency_key: str | None) -> TypedReply[Any]:
        with self._decoder.refusals():
            reply = self.client.request(*self._call(message), idempotency_key=idempotency_key)
        return self._decoder.reply(reply, executed="yes")

    def _query(self, message: Message, stale: bool) -> TypedReply[Any]:
        with self._decoder.refusals():
            return self._decoder.reply(self.client.query(*self._call(message), stale=stale))

    def _subscribe(self, stream: str, start: str) -> TypedSubscription[Any]:
        return TypedSubscription(self.client.subscribe(self._name, self.key, stream, start=start), self._decoder)

    def _watch(self, message: Message, interval: float) -> TypedWatch[Any]:
        with self._decoder.refusals():
            return TypedWatch(self.client.watch(*self._call(message), interval=interval), self._decoder)


class AsyncActor(_BaseActor, Generic[Key]):
    """Like Actor, for an AsyncClient."""

    def __init__(self, client: AsyncClient, key: Key):
        self.client = client
        self.key: Key = key

    async def _request(self, message: Message, idempotency_key: str | None) -> TypedReply[Any]:
        with self._decoder.refusals():
            reply = await self.client.request(*self._call(message), idempotency_key=idempotency_key)
        return self._decoder.reply(reply, executed="yes")

    async def _query(self, message: Message, stale: bool) -> TypedReply[Any]:
        with self._decoder.refusals():
            return self._decoder.reply(await self.client.query(*self._call(message), stale=stale))

    async def _subscribe(self, stream: str, start: str) -> AsyncTypedSubscription[Any]:
        items = await self.client.subscribe(self._name, self.key, stream, start=start)
        return AsyncTypedSubscription(items, self._decoder)

    async def _watch(self, message: Message, interval: float) -> AsyncTypedWatch[Any]:
        with self._decoder.refusals():
            return AsyncTypedWatch(await self.client.watch(*self._call(message), interval=interval), self._decoder)


@dataclasses.dataclass(frozen=True)
class _Field:
    name: str
    json_name: str
    is_vector: bool
    type: Any  # For a vector, the type of an element.
    union_members: dict[str, Any]  # The types by tag. Empty unless `type` is a union.


def _alternatives(annotation: Any) -> list[Any]:
    """Returns the types that an annotation allows, except None."""
    is_union = typing.get_origin(annotation) in (typing.Union, types.UnionType)
    return [each for each in typing.get_args(annotation) if each is not types.NoneType] if is_union else [annotation]


@functools.cache
def _fields(cls: Any) -> list[_Field]:
    annotations, fields = typing.get_type_hints(cls, include_extras=True), []
    for field in dataclasses.fields(cls):
        allowed = _alternatives(annotations[field.name])
        is_vector = typing.get_origin(allowed[0]) is list
        if is_vector:
            allowed = _alternatives(typing.get_args(allowed[0])[0])
        members = {each.__metadata__[0]: each.__origin__ for each in allowed if typing.get_origin(each) is Annotated}
        fields.append(_Field(field.name, cls._json_names.get(field.name, field.name), is_vector, allowed[0], members))
    return fields


def _encode_message(message: Message) -> dict[str, Any]:
    cls: type = type(message)
    values, tags = {}, {}
    for field in _fields(cls):
        value = getattr(message, field.name)
        if value is None:
            continue
        values[field.json_name] = _encode(value)
        if field.union_members:
            tag = [_tag_of(field, each) for each in value] if field.is_vector else _tag_of(field, value)
            tags[field.json_name + "_type"] = tag
    return tags | values  # If the type of a value does not determine its tag, the tag is a field.


def _tag_of(field: _Field, value: object) -> str:
    for tag, member in field.union_members.items():
        if isinstance(value, member):
            return tag
    if value is not None:
        raise TypeError(f"the union {field.name} cannot hold the type {type(value).__name__}")
    return "NONE"


def _encode(value: object) -> object:
    """Converts a value for Client, which handles bytes, decimals and times."""
    match value:
        case Message():
            return _encode_message(value)
        case enum.Enum():
            return value.value
        case list():
            return [_encode(each) for each in value]
        case Set():
            return " ".join(flag.value for flag in value)
        case float() if not math.isfinite(value):
            return str(value)
        case str() if not value.isascii():
            try:
                value.encode()
            except UnicodeEncodeError:
                return {"base64": value.encode(errors="surrogateescape")}
    return value


def _decode_message(cls: type, body: Any) -> Any:
    """Ignores unknown fields, which a later release may have added."""
    values: dict[str, Any] = {}
    for field in _fields(cls):
        if field.json_name not in body:
            continue
        value = body[field.json_name]
        tag = body[field.json_name + "_type"] if field.union_members else None
        if field.is_vector:
            tags = tag or [None] * len(value)
            values[field.name] = [_decode_element(field, *each) for each in zip(value, tags, strict=True)]
        else:
            values[field.name] = _decode_element(field, value, tag)
    return cls(**values)


def _decode_element(field: _Field, value: Any, tag: str | None) -> object:
    if tag == "NONE":
        return None
    wanted = field.type if tag is None else field.union_members[tag]
    if wanted is object or typing.get_origin(wanted) is Literal:
        return value
    if typing.get_origin(wanted) is Set:
        return frozenset(map(typing.get_args(wanted)[0], str.split(value)))
    if wanted is bytes:
        return base64.b64decode(value, validate=True)
    if wanted is datetime.datetime:
        return datetime.datetime.fromisoformat(value)
    if wanted is datetime.timedelta:
        return decode_duration(value)
    if wanted is str and not isinstance(value, str):
        return base64.b64decode(value["base64"]).decode(errors="surrogateescape")
    if issubclass(wanted, Message):
        return _decode_message(wanted, value)
    return wanted(value)  # A bool, int, float, str, Decimal or Enum.
