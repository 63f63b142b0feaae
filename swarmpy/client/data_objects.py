"""The client calls that configs and secrets have in common."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from hashlib import sha256
from typing import TYPE_CHECKING, Any, Final, Generic, TypeVar

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.client.call import PAGE_SIZE, Caller
from swarmpy.client.selection import ConfigFilter, SecretFilter
from swarmpy.model.spec.payloads import DataObject, DataSpec
from swarmpy.rpc.convert import from_proto, to_proto

if TYPE_CHECKING:
    from swarmpy.api.v1.control_pb2_grpc import ControlAsyncStub  # exists only in the type stubs

SpecT = TypeVar("SpecT", bound=DataSpec)
RowT = TypeVar("RowT", bound=DataObject)
UpdatedT = TypeVar("UpdatedT")

_EVERY: Final = ConfigFilter()


class DataObjects(Generic[SpecT, RowT, UpdatedT]):
    """The base of `Configs` and `Secrets`, whose RPCs differ only in their names: `GetConfig` and `GetSecret`."""

    _noun: str
    _row: type[RowT]
    _updated: Callable[[RowT, tuple[str, ...], tuple[str, ...]], UpdatedT]

    def __init__(self, stub: ControlAsyncStub, call: Caller) -> None:
        self._stub = stub
        self._call = call

    async def create(self, spec: SpecT, *, timeout_s: float | None = None) -> RowT:
        """Create an object and return it without its data.

        Raises:
            SwarmError: ALREADY_EXISTS if the name is taken.
        """
        method, request = self._prepare("Create{}", request_id=self._call.request_id(), spec=to_proto(spec))
        return self._row_in(await self._call(method, request, timeout_s))

    async def get(self, ref: str, *, timeout_s: float | None = None) -> RowT:
        """Return one object. A config includes its data; no call ever returns a secret's."""
        method, request = self._prepare("Get{}", ref=ref)
        return self._row_in(await self._call(method, request, timeout_s))

    async def list(
        self, selection: ConfigFilter | SecretFilter = _EVERY, *, timeout_s: float | None = None
    ) -> list[RowT]:
        """Return the selected objects in order of id, without their data."""
        wanted = {"ids": selection.ids, "names": selection.names, "labels": selection.labels}
        method, request = self._prepare("List{}s", filter=wanted, page=pb.Page(limit=PAGE_SIZE))
        pages = self._call.pages(method, request, timeout_s)
        return [from_proto(message, self._row) async for page in pages for message in getattr(page, f"{self._noun}s")]

    async def update(
        self,
        ref: str,
        spec: SpecT,
        *,
        version: int = 0,
        again: bool = False,
        excluded: Iterable[str] = (),
        dry_run: bool = False,
        labels_only: bool = False,
        timeout_s: float | None = None,
    ) -> UpdatedT:
        """Update labels and data. Changed data creates a new version, which is rolled out to the services that use it.

        Args:
            version: the object version that the change is based on; 0 skips the check.
            again: update services that use an older data version even if the data is unchanged.
            excluded: names of services that the caller will update itself.
            dry_run: return the result without changing anything.
            labels_only: leave the data unchanged; `spec` must have the same data or none.
        """
        options = pb.DataUpdate(again=again, excluded=excluded, dry_run=dry_run, labels_only=labels_only)
        method, request = self._prepare(
            "Update{}",
            request_id=self._call.request_id(),
            ref=ref,
            version=version,
            spec=to_proto(spec),
            options=options,
        )
        response = await self._call(method, request, timeout_s)
        return self._updated(self._row_in(response), tuple(response.service_ids), tuple(response.warnings))

    async def find_payload(self, row: RowT, data: bytes, *, timeout_s: float | None = None) -> str:
        """Return the id of the data version in `row` if its content equals `data`, and otherwise "".

        Only a digest of `data` is sent. The call needs the permission to update the
        object.
        """
        latest = self._row_in(await self._compare(row.id, data, timeout_s))
        return row.payload if latest.number == row.number else ""

    async def find_earlier_payloads(self, ref: str, data: bytes, *, timeout_s: float | None = None) -> Sequence[str]:
        """Return the ids of the kept earlier data versions whose content equals `data`. See `find_payload`."""
        return tuple((await self._compare(ref, data, timeout_s)).equal_payloads)

    async def remove(self, ref: str, *, timeout_s: float | None = None) -> str:
        """Remove an object and return its id."""
        method, request = self._prepare("Remove{}", request_id=self._call.request_id(), ref=ref)
        return str(getattr(await self._call(method, request, timeout_s), f"{self._noun}_id"))

    async def _compare(self, ref: str, data: bytes, timeout_s: float | None) -> Any:
        options = pb.DataUpdate(dry_run=True, digest=sha256(data).digest())
        method, request = self._prepare("Update{}", request_id=self._call.request_id(), ref=ref, options=options)
        return await self._call(method, request, timeout_s)

    def _prepare(self, pattern: str, **fields: object) -> tuple[Any, Any]:
        """Return an RPC method and its request. `pattern` is its name, with `{}` for `Config` or `Secret`."""
        name = pattern.format(self._noun.title())
        return getattr(self._stub, name), getattr(pb, f"{name}Request")(**fields)

    def _row_in(self, response: Any) -> RowT:
        return from_proto(getattr(response, self._noun), self._row)
