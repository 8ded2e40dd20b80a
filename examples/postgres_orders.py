"""An order is committed in PostgreSQL, its customer's cached page is invalidated, and its job runs once.

With `quorate dev` and `quorate relay` running, as docs/postgres.md describes:

    pip install 'psycopg[binary]' ./src/clients/python
    python examples/postgres_orders.py postgres://postgres@127.0.0.1/shop

It leaves the table `example_orders`, and keys that begin with `example:`.
"""

import argparse
import sys
from typing import Any

import psycopg
import quorate
import redis

JOBS, GROUP, SOLD = "example:jobs", "sales", "example:sold"
WAIT_SECONDS = 30

Job = tuple[str, dict[str, str]]  # a stream entry's id and fields


class Shop:
    def __init__(self, db: psycopg.Connection, cache: quorate.Redis) -> None:
        self.db, self.cache = db, cache
        db.execute("CREATE TABLE IF NOT EXISTS example_orders (id serial PRIMARY KEY, customer text NOT NULL, item text NOT NULL)")
        db.execute("SELECT quorate.invalidate('example_orders', 'example:page:{customer}')")
        if not cache.exists(JOBS):
            cache.xgroup_create(JOBS, GROUP, mkstream=True)

    def show_page(self, customer: str) -> None:
        def render() -> str:
            print("  (loading from PostgreSQL)")
            rows = self.db.execute("SELECT item FROM example_orders WHERE customer = %s ORDER BY id", [customer])
            return f"{customer}'s orders: {', '.join(item for (item,) in rows) or 'none'}"

        print(quorate.get_or_load(self.cache, f"example:page:{customer}", render, ttl=3600))

    def order(self, customer: str, item: str, is_paid: bool) -> None:
        with self.db.transaction(force_rollback=not is_paid):
            self.db.execute("INSERT INTO example_orders (customer, item) VALUES (%s, %s)", [customer, item])
            self.db.execute("SELECT quorate.emit('XADD', %s, '*', 'item', %s)", [JOBS, item])
            [(receipt,)] = self.db.execute("SELECT quorate.receipt()")
        if not is_paid:
            print(f"order of a {item}: rolled back")
            return
        # A crash here would lose nothing. The wait only makes sure that the customer's next page shows the order.
        popped: Any = self.cache.blpop([receipt], WAIT_SECONDS)
        if not popped:
            sys.exit(f"The order is committed, but has not reached the cluster in {WAIT_SECONDS} s. Is `quorate relay` running?")
        print(f"order of a {item}: {popped[1]}")

    def take_jobs(self, worker: str) -> list[Job]:
        streams: Any = self.cache.xreadgroup(GROUP, worker, {JOBS: ">"})
        return [job for _, jobs in streams for job in jobs]

    def finish(self, worker: str, job: Job) -> None:
        """Counts the sale. XACKCHECK lets the transaction commit only while the job is this worker's, and unfinished."""
        entry, fields = job
        transaction = self.cache.pipeline()
        transaction.hincrby(SOLD, fields["item"])
        transaction.execute_command("XACKCHECK", JOBS, GROUP, worker, entry)
        try:
            sold, _ = transaction.execute()
        except redis.ResponseError as error:
            if "NOTPENDING" not in str(error):
                raise
            print(f"job for the {fields['item']}: done already")
        else:
            print(f"job for the {fields['item']}: {sold} sold")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("url", help="of the database in which `quorate relay install` has run")
    parser.add_argument("--addr", default="127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003", help="the nodes; by default, those of `quorate dev`")
    args = parser.parse_args()
    with psycopg.connect(args.url, autocommit=True) as db, quorate.Redis(args.addr.split(","), decode_responses=True, protocol=2) as cache:
        shop = Shop(db, cache)
        shop.show_page("Ada")
        shop.order("Ada", "piano", is_paid=False)
        shop.show_page("Ada")
        shop.order("Ada", "teapot", is_paid=True)
        shop.show_page("Ada")
        for job in shop.take_jobs("worker-1"):
            shop.finish("worker-1", job)
            shop.finish("worker-1", job)  # as if it were delivered again


if __name__ == "__main__":
    try:
        main()
    except psycopg.errors.InvalidSchemaName:
        sys.exit("The database has no schema `quorate`. Run `quorate relay install` with the same URL.")
    except (psycopg.OperationalError, redis.ConnectionError) as error:
        sys.exit(f"{error}\nCheck the URL and --addr, and that PostgreSQL and the cluster are running.")
