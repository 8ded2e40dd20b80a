"""The part of standstill.py by redis-py: `redis_py.py one|sentinel|cluster PORT…`."""

import itertools
import sys
import time

import redis
from redis.sentinel import Sentinel


def connect(way: str, ports: list[int]) -> redis.Redis | redis.RedisCluster:
    if way == "sentinel":
        client: redis.Redis = Sentinel([("127.0.0.1", port) for port in ports], socket_timeout=5).master_for("mymaster")
        return client
    return redis.RedisCluster("127.0.0.1", ports[0]) if way == "cluster" else redis.Redis("127.0.0.1", ports[0])


def main() -> None:
    way = sys.argv[1]
    client = connect(way, list(map(int, sys.argv[2:])))
    for n in itertools.count():
        key = f"redis-py:{way}:{n}"
        try:
            client.set(key, n)
            found = client.get(key)
            print("ok" if found == str(n).encode() else f"WRONG: {key} is {found!r}", flush=True)
        except redis.RedisError as error:
            print(f"{type(error).__name__}: {error}", flush=True)
        time.sleep(0.01)


if __name__ == "__main__":
    main()
