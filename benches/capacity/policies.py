"""Simulate eviction policies on three workloads, and print their hit ratios: the comparison in docs/memory.md.

    python3 -m benches.capacity.policies

A request that misses adds its key. Only the second half of the requests counts. benches/capacity/hit_ratio.py runs the same workloads on servers.
"""

import argparse
import itertools
import random
from collections import Counter, OrderedDict, deque
from collections.abc import Callable, Iterator

KEYS, REQUESTS, SKEW = 400_000, 1_200_000, 0.9
PHASE = REQUESTS // 4

# Each turns the number of a request and a rank by Zipf's law into a key. Keys from KEYS on are requested only once.
WORKLOADS: dict[str, Callable[[int, int], int]] = {
    "zipf": lambda at, rank: KEYS + at if at % 10 == 0 else rank,
    "scan": lambda at, rank: KEYS + at if at % PHASE >= PHASE * 2 // 3 else rank,
    "shift": lambda at, rank: rank + at // PHASE * KEYS,
}


def trace(workload: str) -> list[int]:
    weights = list(itertools.accumulate(1 / rank**SKEW for rank in range(1, KEYS + 1)))
    ranks = random.Random(1).choices(range(KEYS), cum_weights=weights, k=REQUESTS)
    return list(itertools.starmap(WORKLOADS[workload], enumerate(ranks)))


def lru(keys: list[int], size: int) -> Iterator[bool]:
    kept: OrderedDict[int, None] = OrderedDict()
    for key in keys:
        yield key in kept
        kept[key] = None
        kept.move_to_end(key)
        if len(kept) > size:
            kept.popitem(last=False)


def sieve(keys: list[int], size: int) -> Iterator[bool]:
    """Zhang and others, "SIEVE is simpler than LRU", 2024. The hand is between `passed` and `ahead`."""
    visited: dict[int, bool] = {}
    passed: deque[int] = deque()
    ahead: deque[int] = deque()
    for key in keys:
        yield (is_hit := key in visited)
        while not is_hit and len(visited) >= size:
            if not ahead:
                passed, ahead = ahead, passed
            old = ahead.popleft()
            if visited.pop(old):
                visited[old] = False
                passed.append(old)
        visited[key] = is_hit
        if not is_hit:
            ahead.append(key)


def s3fifo(keys: list[int], size: int) -> Iterator[bool]:
    """Yang and others, "FIFO queues are all you need for cache eviction", 2023."""
    hits: dict[int, int] = {}
    small: deque[int] = deque()
    main: deque[int] = deque()
    ghosts: OrderedDict[int, bool] = OrderedDict()
    for key in keys:
        yield key in hits
        if key in hits:
            hits[key] = min(hits[key] + 1, 3)
            continue
        while len(hits) >= size:
            is_small = len(small) >= size // 10
            old = (small if is_small else main).popleft()
            if count := hits.pop(old):
                hits[old] = 0 if is_small else count - 1
                main.append(old)
            elif is_small:
                ghosts[old] = True
                if len(ghosts) > size * 9 // 10:
                    ghosts.popitem(last=False)
        hits[key] = 0
        (main if ghosts.pop(key, False) else small).append(key)


def w_tinylfu(keys: list[int], size: int) -> Iterator[bool]:
    """Einziger, Friedman and Manes, "TinyLFU", 2017, with a window of 1 % and exact counts in place of the sketch."""
    counts: Counter[int] = Counter()
    window: OrderedDict[int, bool] = OrderedDict()
    probation: OrderedDict[int, bool] = OrderedDict()
    protected: OrderedDict[int, bool] = OrderedDict()
    main = size - size // 100
    for at, key in enumerate(keys):
        counts[key] = min(counts[key] + 1, 15)
        if (at + 1) % (10 * size) == 0:
            counts = Counter({old: count // 2 for old, count in counts.items() if count > 1})
        is_in_main = probation.pop(key, False) or protected.pop(key, False)
        yield is_in_main or window.pop(key, False)
        (protected if is_in_main else window)[key] = True
        if len(protected) > main * 4 // 5:
            probation[protected.popitem(last=False)[0]] = True
        if len(window) > size - main:
            new, _ = window.popitem(last=False)
            if len(probation) + len(protected) >= main:
                if counts[new] <= counts[next(iter(probation))]:
                    continue
                probation.popitem(last=False)
            probation[new] = True


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--keys", type=int, nargs="+", default=[15_000, 78_000], help="sizes of the cache (default: %(default)s)")
    sizes = parser.parse_args().keys
    traces = [trace(workload) for workload in WORKLOADS]
    print(f"| % hits with {', '.join(map(str, sizes))} keys | {' | '.join(WORKLOADS)} |\n|---|{'--:|' * len(traces)}")
    for name, policy in {"LRU": lru, "SIEVE": sieve, "W-TinyLFU": w_tinylfu, "S3-FIFO": s3fifo}.items():
        hits = [[sum(itertools.islice(policy(keys, size), REQUESTS // 2, None)) for size in sizes] for keys in traces]
        print(f"| {name} | {' | '.join(', '.join(f'{200 * count / REQUESTS:.1f}' for count in counts) for counts in hits)} |", flush=True)


if __name__ == "__main__":
    main()
