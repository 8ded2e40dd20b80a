"""Drives `quorate.asyncio.Redis` for tests/clients/packages.py: one JSON request and one reply per line."""

import asyncio
import json
import random
import sys
from typing import Any

import quorate.asyncio
import redis.asyncio
from common import RACE_LOAD_SECONDS, Plan, Tally, answer, connect, total


class Driver:
    def __init__(self, config: dict[str, Any]) -> None:
        self.client = connect(config, quorate.asyncio.Redis, redis.asyncio.Redis)
        self.scripts: dict[str, Any] = {}
        self.messages: asyncio.Queue[object] = asyncio.Queue()
        self.listeners: list[asyncio.Task[None]] = []
        self.workers: list[asyncio.Task[None]] = []
        self.tallies: list[Tally] = []
        self.latest: Any = None
        self.held: list[tuple[list[None], asyncio.Event, asyncio.Task[object]]] = []
        self.begun: list[asyncio.Task[object]] = []
        self.is_open, self.is_counting = True, False

    async def close(self) -> None:
        self.is_open = self.is_counting = False
        for task in self.listeners + self.workers:
            task.cancel()
        await self.client.aclose()

    async def call(self, args: list[str]) -> object:
        return await self.client.execute_command(*args)

    async def pipeline(self, commands: list[list[str]], transaction: bool = False) -> object:
        async with self.client.pipeline(transaction=transaction) as pipeline:
            for command in commands:
                pipeline.execute_command(*command)
            return await pipeline.execute(raise_on_error=False)

    async def multi(self, commands: list[list[str]]) -> object:
        return await self.pipeline(commands, transaction=True)

    async def conditional(self, commands: list[list[str]], conditions: list[list[str]], key: str, args: list[str]) -> object:
        async with self.client.pipeline() as pipeline:
            if key:
                await pipeline.watch(key)
                pipeline.multi()
            if args:
                await self.call(args)
            for command in commands:
                pipeline.execute_command(*command)
            for condition in conditions:
                pipeline.require(*condition)
            try:
                return await pipeline.execute()
            except quorate.UnmetConditionError:
                return None

    async def watch(self, key: str) -> object:
        async def increment(pipeline: Any) -> int:
            number = int(await pipeline.get(key) or 0) + 1
            pipeline.multi()
            pipeline.set(key, number)
            return number

        return await self.client.transaction(increment, key, value_from_callable=True)

    async def script(self, source: str, keys: list[str], args: list[str]) -> object:
        if source not in self.scripts:
            self.scripts[source] = self.client.register_script(source)
        return await self.scripts[source](keys, args)

    async def load(
        self,
        key: str,
        tags: list[str],
        value: str | None,
        commands: list[list[str]],
        workers: int,
        ttl_ms: float,
        lease_ms: float,
        pause: Any = None,
    ) -> object:
        async def loader() -> str | None:
            for command in commands:
                await self.call(command)
            if pause:
                await pause()
            return value

        ttl, lease = ttl_ms / 1000, lease_ms / 1000
        calls = (quorate.asyncio.get_or_load(self.client, key, loader, ttl=ttl, lease=lease, tags=tags) for _ in range(workers))
        return await asyncio.gather(*calls)

    async def begin_load(self, **fields: Any) -> str:
        async def pause() -> None:
            calls.append(None)
            await gate.wait()

        calls: list[None] = []
        gate = asyncio.Event()
        self.held.append((calls, gate, asyncio.create_task(self.load(pause=pause, **fields))))
        return "OK"

    async def loads(self) -> object:
        return [len(calls) for calls, _, _ in self.held]

    async def end_load(self) -> object:
        _, gate, results = self.held.pop(0)
        gate.set()
        return await results

    async def race(self, key: str, tags: list[str], leases_ms: list[float]) -> object:
        async def call(lease_ms: float) -> list[object]:
            async def loader() -> str | None:
                rows.append(await self.client.get(f"{key}:row"))
                await asyncio.sleep(random.uniform(0, RACE_LOAD_SECONDS))
                return rows[0] if int(rows[0]) % 4 else None

            rows: list[str] = []
            floor = await self.client.get(f"{key}:floor")
            got = await quorate.asyncio.get_or_load(self.client, key, loader, ttl=300, lease=lease_ms / 1000, tags=tags)
            return [floor, got, await self.client.get(f"{key}:row"), len(rows)]

        async def worker(lease_ms: float) -> None:
            while not await self.client.exists(f"{key}:stop"):
                results.append(await call(lease_ms))

        results: list[object] = []
        await asyncio.gather(*map(worker, leases_ms))
        return results

    async def transaction(self, workers: int, rounds: int, **fields: Any) -> object:
        async def worker() -> list[object]:
            return [await self.transact(Plan(**fields)) for _ in range(rounds)]

        return [result for results in await asyncio.gather(*(worker() for _ in range(workers))) for result in results]

    async def transact(self, plan: Plan) -> object:
        async def work(tx: redis.asyncio.Redis) -> list[object]:
            self.latest, pipeline, replies = tx, tx.pipeline(), []
            for step, counts in plan.steps(self.client, tx, pipeline):
                with plan.hiding():
                    replies += [await step()][:counts]
            with plan.hiding():
                replies += await pipeline.execute()
            if plan.fail == "abort":
                task.cancel()
            if plan.fail and not plan.swallow:  # tasks may share the client, and a cancellation meets them at work
                await asyncio.gather(tx.get("absent"), tx.get("absent"))
            if plan.fail:
                raise ValueError("on purpose")
            return replies

        task = asyncio.create_task(quorate.asyncio.run_transaction(self.client, work, tries=plan.tries))
        await asyncio.wait([task])
        if task.cancelled():
            raise ValueError("cancelled on purpose")
        return task.result()

    async def late(self, args: list[str]) -> object:
        return await self.latest.execute_command(*args)

    async def begin(self, args: list[str]) -> str:
        self.begun.append(asyncio.create_task(self.call(args)))
        return "OK"

    async def abandon(self) -> str:
        task = self.begun.pop()
        task.cancel()
        await asyncio.wait([task])
        return "OK"

    async def burst(self, key: str, count: int) -> object:
        results = await asyncio.gather(*(self.call(["INCR", key]) for _ in range(count)), return_exceptions=True)
        return [str(result) for result in results if isinstance(result, BaseException)]

    async def subscribe(self, channel: str) -> str:
        pubsub = self.client.pubsub()
        await pubsub.subscribe(channel)
        await pubsub.get_message(timeout=None)
        self.listeners.append(asyncio.create_task(self.listen(pubsub)))
        return "OK"

    async def listen(self, pubsub: Any) -> None:
        async with pubsub:
            while self.is_open:
                try:
                    if message := await pubsub.get_message(ignore_subscribe_messages=True, timeout=0.1):
                        self.messages.put_nowait(message["data"])
                except redis.RedisError as error:
                    self.messages.put_nowait(error)

    async def message(self) -> object:
        return await self.messages.get()

    async def start(self, key: str, workers: int) -> str:
        self.is_counting = True
        self.tallies = [Tally(f"{key}:{index}") for index in range(workers)]
        self.workers = [asyncio.create_task(self.count(tally)) for tally in self.tallies]
        return "OK"

    async def count(self, tally: Tally) -> None:
        while self.is_counting:
            try:
                tally.add(await self.client.execute_command("INCR", tally.key))
            except redis.RedisError as error:
                tally.add_error(error)

    async def stop(self) -> object:
        self.is_counting = False
        await asyncio.gather(*self.workers)
        return total(self.tallies)


async def main() -> None:
    driver = Driver(json.loads(sys.argv[1]))
    while line := await asyncio.to_thread(sys.stdin.readline):
        request = json.loads(line)
        operation = request.pop("op")
        try:
            if operation == "open":
                await driver.close()
                driver = Driver(request["config"])
                answer({"ok": "OK"})
            else:
                answer({"ok": await getattr(driver, operation)(**request)})
        except (redis.RedisError, ValueError) as error:
            answer(error)
    await driver.close()


if __name__ == "__main__":
    asyncio.run(main())
