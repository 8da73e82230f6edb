"""Uses three members through grpcio, which wraps gRPC's C core, as the C++, Ruby and PHP clients do.

usage: grpcio_client.py TEST
"""

import sys
from collections.abc import Callable, Sequence
from typing import Any

import grpc
from aetcd import rpc
from harness.checks import TIMEOUT_S, Failure, check, require, wait_until
from harness.servers import Port

from interop.etcd.members import Members

VALUE = b"value " * 1000


def require_round_trip(channel: Any, metadata: Sequence[tuple[str, str]] = ()) -> None:
    """Writes a key, and requires its value from a read and from a watch."""
    keys, options = rpc.KVStub(channel), {"metadata": metadata, "timeout": TIMEOUT_S}
    revision = keys.Put(rpc.PutRequest(key=b"key", value=VALUE), **options).header.revision
    require(keys.Range(rpc.RangeRequest(key=b"key"), **options).kvs[0].value == VALUE, "a read returned another value")
    create = rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=b"key", start_revision=revision))
    responses = rpc.WatchStub(channel).Watch(iter([create]), **options)
    event = next(event for response in responses for event in response.events)
    responses.cancel()
    require(event.kv.value == VALUE, "a watch returned another value")


def gzip(addresses: list[str]) -> None:
    channel = grpc.insecure_channel(addresses[0], compression=grpc.Compression.Gzip)
    require_round_trip(channel)
    try:
        rpc.KVStub(channel).Put(rpc.PutRequest(key=b"key", value=bytes(3 << 20)), timeout=TIMEOUT_S)
    except grpc.RpcError as error:
        require(error.code() == grpc.StatusCode.RESOURCE_EXHAUSTED, str(error))
    else:
        raise Failure("the size limit does not apply to the decompressed message")


def endpoint_list(addresses: list[str]) -> None:
    """The library sends the whole list as the authority."""
    channel = grpc.insecure_channel(f"ipv4:{','.join(addresses)}", [("grpc.lb_policy_name", "round_robin")])
    require_round_trip(channel)
    members = set()

    def has_reached_all() -> bool:
        members.add(rpc.KVStub(channel).Range(rpc.RangeRequest(key=b"key"), timeout=TIMEOUT_S).header.member_id)
        return len(members) == len(addresses)

    wait_until("every member has answered", has_reached_all)


def large_metadata(addresses: list[str]) -> None:
    require_round_trip(grpc.insecure_channel(addresses[0]), [("baggage", "x" * 20_000)])


TESTS: dict[str, Callable[[list[str]], None]] = {"gzip": gzip, "endpoint-list": endpoint_list, "large-metadata": large_metadata}


def main() -> None:
    with check(sys.argv[1]):
        try:
            TESTS[sys.argv[1]](Members(3).addresses(Port.ETCD))
        except grpc.RpcError as error:
            raise Failure(f"{error.code()}: {error.details()}") from error


if __name__ == "__main__":
    main()
