#!/usr/bin/env python3
"""Sends the same random JSON commands to Quorate and to another server, and reports where replies or documents differ.

    python3 tests/differential/json_commands.py 7001 6379 [--resp3]    # Redis 8.8 with its JSON module
    python3 tests/differential/json_commands.py 7001 6666 --loose      # Kvrocks

Both run on 127.0.0.1, and their keys `json:0` and `json:1` are overwritten. Errors are equal whatever their texts. The exit code is 1 if
anything differs. Some commands crash Redis 8.8.0, so run that in a loop. Needs the package `redis`.
"""

import argparse
import collections
import json
import random
import sys

import redis
from redis.backoff import ConstantBackoff, NoBackoff
from redis.retry import Retry

KEYS = ["json:0", "json:1"]
SCALARS = [None, True, False, 0, 1, -7, 2.5, 3.0, "", "a", 'é"\\]', "b" * 700]
STEPS = [".a", ".b", ".c", "['a']", "[0]", "[1]", "[-1]"]
WIDE = [".*", "[*]", "..a", "..b", "[0:2]", "[1:]", "[::2]", "[0,1]", "['a','b']", "[?(@>0)]", "[?(@.a==1||@.b<3)]", "[?(@.a!='a')]"]
# Kvrocks reads these in another way.
ONLY_REDIS = ["..*", "[?(@.a)]", "[?(@=~'^a')]", "[?(@.a>=$.b&&@.c)]", "[-9]", "[1,0,1]", "[?(@.*==1)]", "[?(@.a==@.b)]"]
FORMS = """SET K P V;SET K P V NX;SET K P V XX;MSET K P V K P V K P V;MERGE K P V;GET K P;GET K P P;GET K INDENT _ NEWLINE / SPACE ~ P
MGET K K P;DEL K P;CLEAR K P;TYPE K P;TOGGLE K P;NUMINCRBY K P N;NUMMULTBY K P N;STRAPPEND K P "x";STRLEN K P;ARRAPPEND K P V V
ARRINDEX K P V;ARRINDEX K P V I I;ARRINSERT K P I V;ARRLEN K P;ARRPOP K P;ARRPOP K P I;ARRTRIM K P I I;OBJKEYS K P;OBJLEN K P;RESP K P"""


def value(depth):
    kind = random.random()
    if depth == 0 or kind < 0.5 / depth:
        return random.choice(SCALARS)
    if kind < 0.6:
        return [value(depth - 1) for _ in range(random.randrange(5))]
    return {key: value(depth - 1) for key in random.sample("abcd", random.randrange(5))}


def path(is_loose):
    steps = "".join(random.choices(STEPS * 3 + WIDE + ONLY_REDIS * (not is_loose), k=random.randrange(4)))
    return "$" + steps if is_loose or random.random() < 0.7 else steps or "."


def command(is_loose):
    draw = {
        "K": lambda: random.choice(KEYS),
        "P": lambda: path(is_loose),
        "V": lambda: json.dumps(value(random.randrange(3))),
        "N": lambda: random.choice(["2", "-1", "0.5"]),
        "I": lambda: str(random.randint(-4, 4)),
    }
    name, *words = random.choice(FORMS.replace("\n", ";").split(";")).split()
    return [f"JSON.{name}", *(draw[word]() if word in draw else word for word in words)]


def parsed(reply):
    if isinstance(reply, list):
        return [parsed(item) for item in reply]
    try:
        return json.loads(reply)
    except (TypeError, ValueError):
        return reply


def outcome(server, documents, words, is_loose):
    pipeline = server.pipeline(transaction=False).delete(*KEYS)
    for key, text in documents.items():
        pipeline.execute_command("JSON.SET", key, "$", text)
    pipeline.execute_command(*words)
    for key in KEYS:
        pipeline.execute_command("JSON.GET", key)
    replies = ["error" if isinstance(reply, Exception) else reply for reply in pipeline.execute(raise_on_error=False)[-3:]]
    # Redis gives the results of several paths in any order, and moves an object's last key to the place of one that it removes.
    return parsed(replies) if is_loose or words[0] in ("JSON.DEL", "JSON.MERGE") or (words[0], len(words)) == ("JSON.GET", 4) else replies


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("ports", type=int, nargs=2)
    parser.add_argument("--commands", type=int, default=20000)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--resp3", action="store_true")
    parser.add_argument("--loose", action="store_true", help="only JSONPath, and documents with sorted keys, which are compared as values")
    args = parser.parse_args()
    random.seed(args.seed)
    options = {"protocol": 2 + args.resp3, "decode_responses": True, "socket_timeout": 10, "retry": Retry(NoBackoff(), 0)}
    servers = [redis.Redis("127.0.0.1", port, **options) for port in args.ports]
    differences = collections.defaultdict(list)
    for _ in range(args.commands):
        documents = {key: json.dumps(value(3), sort_keys=args.loose) for key in KEYS if random.random() < 0.95}
        words = command(args.loose)
        ours = outcome(servers[0], documents, words, args.loose)
        try:
            theirs = outcome(servers[1], documents, words, args.loose)
        except redis.ConnectionError:
            theirs = ["crash"]
            redis.Redis("127.0.0.1", args.ports[1], retry=Retry(ConstantBackoff(0.1), 100)).ping()
        if ours != theirs:
            kind = "error" if "error" in (ours[0], theirs[0]) else "reply" if ours[1:] == theirs[1:] else "document"
            case = f"{' '.join(words)}\n  on     {documents}\n  first  {ours}\n  second {theirs}"
            differences[words[0], "crash" if theirs == ["crash"] else kind].append(case)
    for (_, kind), cases in sorted(differences.items()):
        print(f"{len(cases)} times another {kind}, such as {min(cases, key=len).replace(SCALARS[-1], 'b…')}")
    print(f"{sum(map(len, differences.values()))} of {args.commands} commands differ")
    return 1 if differences else 0


if __name__ == "__main__":
    sys.exit(main())
