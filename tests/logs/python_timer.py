"""Times one feature of logs through the Python client. interfaces.py specifies the argument and the output."""

import json
import sys
import time

from holdfast_client import Client, Last, LogAppend, NewMessage

LAST_COUNT = 10


def write(client: Client, feature: str, source: str, target: str, count: int, size: int) -> None:
    log, value = client.log(target), b"x" * size
    match feature:
        case "append":
            for _ in range(count):
                log.append(value)
        case "transaction":
            for _ in range(count):
                client.transaction([LogAppend(target, [value]), LogAppend(f"{target}-2", [value])])
        case "producer":
            with log.producer() as producer:
                for _ in range(count):
                    producer.send(value)
        case "keyed-producer":
            with log.producer() as producer:
                for number in range(count):
                    producer.send(NewMessage(value, key=b"%d" % number, headers=[("type", b"paid")]))
        case "copy":
            with log.producer() as producer:
                for message in client.log(source).messages("beginning"):
                    producer.send(message)
        case _:
            sys.exit(f"unknown feature {feature}")


def run(client: Client, feature: str, source: str, target: str, count: int, size: int) -> int:
    """Returns the number of messages that it has read."""
    log, read = client.log(source), 0
    match feature:
        case "read":
            read = sum(len(message.value) == size for message in log.messages("beginning"))
        case "keyed-read":
            read = sum(message.key is not None and len(message.headers) == 1 for message in log.messages("beginning"))
        case "prefix-read":
            read = sum(len(message.value) == size for message in client.log_prefix(source).messages("beginning"))
        case "last":
            read = sum(len(list(log.messages(Last(LAST_COUNT)))) for _ in range(count))
        case "consumer":
            with log.consumer(target) as consumer:
                while read < count:
                    read += len(consumer.next())
                    consumer.commit()
        case _:
            write(client, feature, source, target, count, size)
    return read


def main() -> None:
    job = json.loads(sys.argv[1])
    with Client(job.pop("endpoints").split(",")) as client:
        client.log(job["target"]).status()  # Connects.
        begun = time.perf_counter()
        read = run(client, **job)
        print(time.perf_counter() - begun, read)


if __name__ == "__main__":
    main()
