"""Drives `quorate.Redis` for tests/clients/packages.py: one JSON request and one reply per line."""

import contextlib
import json
import queue
import random
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

import quorate
import redis
from common import RACE_LOAD_SECONDS, Plan, Tally, answer, connect, total


def spawn(work: Callable[[Any], None], argument: object) -> threading.Thread:
    thread = threading.Thread(target=work, args=[argument], daemon=True)
    thread.start()
    return thread


class Driver:
    def __init__(self, config: dict[str, Any]) -> None:
        self.client = connect(config, quorate.Redis, redis.Redis)
        self.scripts: dict[str, Any] = {}
        self.messages: queue.Queue[object] = queue.Queue()
        self.workers: list[threading.Thread] = []
        self.tallies: list[Tally] = []
        self.latest: Any = None
        self.begun: list[tuple[Any, threading.Thread]] = []
        self.held: list[tuple[list[None], threading.Event, Future[object]]] = []
        self.is_open, self.is_counting = True, False

    def close(self) -> None:
        self.is_open = self.is_counting = False
        self.client.close()

    def call(self, args: list[str]) -> object:
        return self.client.execute_command(*args)

    def pipeline(self, commands: list[list[str]], transaction: bool = False) -> object:
        with self.client.pipeline(transaction=transaction) as pipeline:
            for command in commands:
                pipeline.execute_command(*command)
            return pipeline.execute(raise_on_error=False)

    def multi(self, commands: list[list[str]]) -> object:
        return self.pipeline(commands, transaction=True)

    def conditional(self, commands: list[list[str]], conditions: list[list[str]], key: str, args: list[str]) -> object:
        with self.client.pipeline() as pipeline:
            if key:
                pipeline.watch(key)
                pipeline.multi()
            if args:
                self.call(args)
            for command in commands:
                pipeline.execute_command(*command)
            for condition in conditions:
                pipeline.require(*condition)
            try:
                return pipeline.execute()
            except quorate.UnmetConditionError:
                return None

    def watch(self, key: str) -> object:
        def increment(pipeline: Any) -> int:
            number = int(pipeline.get(key) or 0) + 1
            pipeline.multi()
            pipeline.set(key, number)
            return number

        return self.client.transaction(increment, key, value_from_callable=True)

    def script(self, source: str, keys: list[str], args: list[str]) -> object:
        if source not in self.scripts:
            self.scripts[source] = self.client.register_script(source)
        return self.scripts[source](keys, args)

    def load(
        self,
        key: str,
        tags: list[str],
        value: str | None,
        commands: list[list[str]],
        workers: int,
        ttl_ms: float,
        lease_ms: float,
        pause: Callable[[], object] = bool,
    ) -> object:
        def loader() -> str | None:
            for command in commands:
                self.call(command)
            pause()
            return value

        def read(_: int) -> object:
            together.wait()
            return quorate.get_or_load(self.client, key, loader, ttl=ttl_ms / 1000, lease=lease_ms / 1000, tags=tags)

        together = threading.Barrier(workers)
        with ThreadPoolExecutor(workers) as threads:
            return list(threads.map(read, range(workers)))

    def begin_load(self, **fields: Any) -> str:
        def pause() -> None:
            calls.append(None)
            gate.wait()

        calls: list[None] = []
        gate = threading.Event()
        self.held.append((calls, gate, ThreadPoolExecutor(1).submit(self.load, pause=pause, **fields)))
        return "OK"

    def loads(self) -> object:
        return [len(calls) for calls, _, _ in self.held]

    def end_load(self) -> object:
        _, gate, results = self.held.pop(0)
        gate.set()
        return results.result()

    def race(self, key: str, tags: list[str], leases_ms: list[float]) -> object:
        def call(lease_ms: float) -> list[object]:
            def loader() -> str | None:
                rows.append(self.client.get(f"{key}:row"))
                time.sleep(random.uniform(0, RACE_LOAD_SECONDS))
                return rows[0] if int(rows[0]) % 4 else None

            rows: list[str] = []
            floor = self.client.get(f"{key}:floor")
            got = quorate.get_or_load(self.client, key, loader, ttl=300, lease=lease_ms / 1000, tags=tags)
            return [floor, got, self.client.get(f"{key}:row"), len(rows)]

        def worker(lease_ms: float) -> list[object]:
            return [call(lease_ms) for _ in iter(lambda: self.client.exists(f"{key}:stop"), 1)]

        with ThreadPoolExecutor(len(leases_ms)) as threads:
            return [result for results in threads.map(worker, leases_ms) for result in results]

    def transaction(self, workers: int, rounds: int, **fields: Any) -> object:
        with ThreadPoolExecutor(workers) as threads:
            return list(threads.map(self.transact, [Plan(**fields) for _ in range(workers * rounds)]))

    def transact(self, plan: Plan) -> object:
        def work(tx: redis.Redis) -> list[object]:
            self.latest, pipeline, replies = tx, tx.pipeline(), []
            for step, counts in plan.steps(self.client, tx, pipeline):
                with plan.hiding():
                    replies += [step()][:counts]
            with plan.hiding():
                replies += pipeline.execute()
            if plan.fail:
                raise KeyboardInterrupt if plan.fail == "abort" else ValueError("on purpose")
            return replies

        try:
            return quorate.run_transaction(self.client, work, tries=plan.tries)
        except KeyboardInterrupt:
            raise ValueError("interrupted on purpose") from None

    def late(self, args: list[str]) -> object:
        return self.latest.execute_command(*args)

    def begin(self, args: list[str]) -> str:
        def run(own: Any) -> None:
            with contextlib.suppress(redis.RedisError):  # the unknown outcome
                own.execute_command(*args)

        own = self.client.client()
        self.begun.append((own, spawn(run, own)))
        return "OK"

    def abandon(self) -> str:
        own, thread = self.begun.pop()
        own.connection.disconnect()
        thread.join()
        own.close()
        return "OK"

    def burst(self, key: str, count: int) -> object:
        with ThreadPoolExecutor(count) as threads:
            calls = [threads.submit(self.call, ["INCR", key]) for _ in range(count)]
        return [str(call.exception()) for call in calls if call.exception()]

    def subscribe(self, channel: str) -> str:
        pubsub = self.client.pubsub()
        pubsub.subscribe(channel)
        pubsub.get_message(timeout=None)
        spawn(self.listen, pubsub)
        return "OK"

    def listen(self, pubsub: Any) -> None:
        with pubsub:
            while self.is_open:
                try:
                    if message := pubsub.get_message(ignore_subscribe_messages=True, timeout=0.1):
                        self.messages.put_nowait(message["data"])
                except redis.RedisError as error:
                    self.messages.put_nowait(error)

    def message(self) -> object:
        return self.messages.get()

    def start(self, key: str, workers: int) -> str:
        self.is_counting = True
        self.tallies = [Tally(f"{key}:{index}") for index in range(workers)]
        self.workers = [spawn(self.count, tally) for tally in self.tallies]
        return "OK"

    def count(self, tally: Tally) -> None:
        while self.is_counting:
            try:
                tally.add(self.client.execute_command("INCR", tally.key))
            except redis.RedisError as error:
                tally.add_error(error)

    def stop(self) -> object:
        self.is_counting = False
        for worker in self.workers:
            worker.join()
        return total(self.tallies)


def main(kind: type[Driver]) -> None:
    driver = kind(json.loads(sys.argv[1]))
    for line in sys.stdin:
        request = json.loads(line)
        operation = request.pop("op")
        try:
            if operation == "open":
                driver.close()
                driver = kind(request["config"])
                answer({"ok": "OK"})
            else:
                answer({"ok": getattr(driver, operation)(**request)})
        except (redis.RedisError, ValueError) as error:
            answer(error)
    driver.close()


if __name__ == "__main__":
    main(Driver)
