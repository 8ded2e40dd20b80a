"""Prints the results as Markdown: one table of rates, and one of costs."""

from benches.harness.peers import Figures, median, print_head, print_row, ratios, with_range
from benches.table.measuring import Results
from benches.table.rows import COSTS, ROWS, SHARDS, Row, Server


def span(turns: list[Figures], field: str) -> str:
    counts = sorted({turn[field] for turn in turns if field in turn})
    return f"{counts[0]} to {counts[-1]}" if len(counts) > 1 else "".join(map(str, counts))


def cells(row: Row, results: Results) -> dict[str, str]:
    """Return the row's text in each column."""

    def figure(server: Server) -> str:
        return format(median(results[server], row.field), ".2f" if row.field in COSTS else ",.0f") if server in results else ""

    def ratio(server: Server, other: Server) -> str:
        return with_range(ratios(results[server], results[other], row.field)) if server in results and other in results else ""

    ours, valkey = results[Server.QUORATE], Server.PLAIN if Server.PLAIN in results else Server.SYNCED
    return {
        f"{SHARDS} shards": figure(Server.QUORATE),
        "p50, ms": f"{median(ours, 'p50_ms'):.2f}" if row.field == "rate" else "",
        "led by node 1": span(ours, "led_by_node_1"),
        "limit": figure(Server.LIMIT),
        "× limit": ratio(Server.QUORATE, Server.LIMIT),
        "one Valkey": figure(valkey),
        "× one Valkey": ratio(Server.QUORATE, valkey),
        "× Valkey with `WAITAOF 1 1`": ratio(Server.QUORATE, Server.WAITAOF),
        "before": figure(Server.BEFORE),
        "before: led by node 1": span(results.get(Server.BEFORE, []), "led_by_node_1"),
        "× before": ratio(Server.QUORATE, Server.BEFORE),
        '`"auto"`': figure(Server.AUTO),
        '`"auto"` × limit': ratio(Server.AUTO, Server.LIMIT),
        '`"auto"` × one Valkey': ratio(Server.AUTO, valkey),
    }


def print_tables(results: dict[str, Results]) -> None:
    for heading, is_cost in (("requests or jobs a second", False), ("costs: less is better", True)):
        lines = {row.title: cells(row, results[name]) for name, row in ROWS.items() if name in results and (row.field in COSTS) == is_cost}
        if not lines:
            continue
        columns = [column for column in next(iter(lines.values())) if any(line[column] for line in lines.values())]
        print_head(heading, *columns)
        for title, line in lines.items():
            print_row(title, *(line[column] for column in columns))
        print()
    if shards := span([turn for row in results.values() for turn in row.get(Server.AUTO, [])], "shards"):
        print(f'Shards with `"auto"`: {shards}.')
