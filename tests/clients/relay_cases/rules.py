"""Rules that delete keys when rows change."""

import contextlib
from functools import partial

import psycopg

from relay_cases.fixture import Fixture, mentions
from support.expect import equal, raises
from support.postgres import Postgres
from support.wait import wait_until


def deleted_by(t: Fixture, statement: str) -> list[int]:
    """Which of the keys user:0 to user:9 a statement deletes."""
    keys = [f"user:{n}" for n in range(10)]
    t.cache.mset(dict.fromkeys(keys, "cached"))
    t.sql(statement)
    t.catch_up()
    return [n for n, value in enumerate(t.cache.mget(keys)) if value is None]


def start_with_users(t: Fixture) -> None:
    t.start()
    t.sql("CREATE TABLE users (id int UNIQUE, name text); SELECT quorate.invalidate('users', 'user:{id}')")


def test_each_kind_of_change_invalidates(t: Fixture) -> None:
    start_with_users(t)
    rows = t.postgres.folder / "rows"
    t.sql(f"COPY (VALUES (6), (7)) TO '{rows}'")
    t.cache.set("user:", "cached")
    equal(deleted_by(t, "INSERT INTO users VALUES (1), (2), (3), (NULL)"), [1, 2, 3])
    equal(deleted_by(t, "UPDATE users SET name = 'Ada' WHERE id = 1"), [1])
    equal(deleted_by(t, "UPDATE users SET id = 4 WHERE id = 2"), [2, 4])
    equal(deleted_by(t, "INSERT INTO users VALUES (1), (5) ON CONFLICT (id) DO UPDATE SET name = 'Bo'"), [1, 5])
    equal(deleted_by(t, "DELETE FROM users WHERE id = 3"), [3])
    equal(deleted_by(t, "BEGIN; DELETE FROM users; ROLLBACK"), [])
    equal(deleted_by(t, f"COPY users (id) FROM '{rows}'"), [6, 7])
    equal(deleted_by(t, "TRUNCATE users"), [1, 4, 5, 6, 7])
    equal(t.cache.get("user:"), "cached")


def test_partitions_invalidate(t: Fixture) -> None:
    t.start()
    t.sql("CREATE TABLE users (id int) PARTITION BY RANGE (id); CREATE TABLE low PARTITION OF users FOR VALUES FROM (0) TO (5)")
    t.sql("SELECT quorate.invalidate('users', 'user:{id}')")
    t.sql("CREATE TABLE high PARTITION OF users DEFAULT")
    equal(deleted_by(t, "INSERT INTO users VALUES (1), (5)"), [1, 5])
    equal(deleted_by(t, "INSERT INTO low VALUES (2); INSERT INTO high VALUES (6)"), [2, 6])
    equal(deleted_by(t, "UPDATE users SET id = 7 WHERE id = 1"), [1, 7])
    equal(deleted_by(t, "TRUNCATE low"), [2])
    equal(deleted_by(t, "TRUNCATE users"), [5, 6, 7])


def test_writes_as_a_replica_invalidate(t: Fixture) -> None:
    t.start()
    t.sql("CREATE TABLE users (id int) PARTITION BY RANGE (id); CREATE TABLE low PARTITION OF users FOR VALUES FROM (0) TO (5)")
    t.sql("CREATE TABLE people (id int); CREATE TABLE staff () INHERITS (people)")
    for _ in range(2):
        t.sql("SELECT quorate.invalidate('users', 'user:{id}'), quorate.invalidate('people', 'user:{id}')")
    t.sql("CREATE TABLE high PARTITION OF users DEFAULT; SET session_replication_role = replica")
    equal(deleted_by(t, "INSERT INTO users VALUES (1), (5); INSERT INTO staff VALUES (7)"), [1, 5, 7])
    equal(deleted_by(t, "TRUNCATE low, staff"), [1, 7])


def test_a_subscriber_invalidates(t: Fixture) -> None:
    start_with_users(t)
    publisher = t.enter_context(contextlib.closing(Postgres()))
    source = t.enter_context(publisher.connect())
    source.execute("CREATE TABLE users (id int PRIMARY KEY, name text); INSERT INTO users VALUES (1), (2); CREATE PUBLICATION shop FOR TABLE users")
    t.sql("ALTER TABLE users ADD PRIMARY KEY (id)")
    for connection, statement, keys, rows in (
        (t.db, f"CREATE SUBSCRIPTION shop CONNECTION '{publisher.url()}' PUBLICATION shop", [1, 2], [1, 2]),
        (source, "UPDATE users SET id = 3 WHERE id = 2", [2, 3], [1, 3]),
        (source, "TRUNCATE users", [1, 3], None),
    ):
        t.cache.mset({f"user:{n}": "cached" for n in range(4)})
        connection.execute(statement)
        wait_until("the subscriber has the change", lambda rows=rows: t.sql("SELECT array_agg(id ORDER BY id) FROM users") == rows)
        t.catch_up()
        equal([n for n in range(4) if not t.cache.exists(f"user:{n}")], keys)
    t.sql("DROP SUBSCRIPTION shop")


def test_install_makes_older_rules_fire_for_replicas_or_says_how(t: Fixture) -> None:
    t.sql(f"CREATE ROLE installer LOGIN REPLICATION; GRANT CREATE ON DATABASE {t.name} TO installer")
    t.url = t.postgres.url(t.name, "installer")
    start_with_users(t)
    t.sql("CREATE TABLE paused (id int); SELECT quorate.invalidate('paused', 'user:{id}'); ALTER TABLE paused DISABLE TRIGGER ALL")
    t.sql("ALTER TABLE users ENABLE TRIGGER ALL; SET session_replication_role = replica")  # as version 0.4 leaves them
    mentions(t.run("install"), "must be owner", "ALTER TABLE ONLY public.users ENABLE ALWAYS TRIGGER", "is installed")
    t.sql("ALTER TABLE users OWNER TO installer")
    with (writer := t.connect()).transaction():
        writer.execute("LOCK users IN ROW EXCLUSIVE MODE")
        mentions(t.run("install"), "lock timeout", "is installed")
    t.run("install")
    equal(deleted_by(t, "INSERT INTO users VALUES (1); INSERT INTO paused VALUES (2)"), [1])
    equal(deleted_by(t, "TRUNCATE users"), [1])


def test_odd_names_and_values_are_only_data(t: Fixture) -> None:
    t.start()
    table = '"My Schema"."a\'; DROP TABLE ""x""; -- $$ é"'
    t.sql(f'CREATE SCHEMA "My Schema"; CREATE TABLE {table} ("it\'s ""%I""" text, "select" int)')
    template = "{{'$$%s\\}}:{it's \"%I\"}:{select}"
    t.sql("SELECT quorate.invalidate(%s, %s, 2)", table, template)
    values = ["", "'); DROP SCHEMA quorate; --", "{select}", 'a "b"\r\n\\', "%s", "🛒"]
    keys = [f"{{'$$%s\\}}:{value}:7" for value in values]
    two = t.client(db=2)
    t.cache.set(keys[0], "another database")
    for statement in ((f"INSERT INTO {table} SELECT unnest(%s::text[]), 7", values), (f"TRUNCATE {table}",)):
        two.mset(dict.fromkeys([*keys, "other"], "cached"))
        t.sql(*statement)
        t.catch_up()
        equal(two.keys(), ["other"])
    equal(t.cache.get(keys[0]), "another database")
    t.sql("SELECT quorate.stop_invalidating(%s, %s)", table, template)
    equal(t.sql("SELECT count(*) FROM quorate.rules"), 0)


def test_rules_are_checked_listed_and_removed(t: Fixture) -> None:
    start_with_users(t)
    for template, text in (("user:{missing}", "missing"), ("user:{id", "user:{id"), ("user:id}", "user:id}"), (None, "template")):
        raises(psycopg.DatabaseError, text, partial(t.sql, "SELECT quorate.invalidate('users', %s)", template))
    t.sql("SELECT quorate.invalidate('users', 'user:{id}'), quorate.invalidate('users', 'user:0')")
    equal(t.sql("SELECT array_agg(key_template ORDER BY key_template) FROM quorate.rules"), ["user:0", "user:{id}"])
    equal(deleted_by(t, "INSERT INTO users VALUES (1)"), [0, 1])
    t.sql("SELECT quorate.stop_invalidating('users', 'user:{id}')")
    equal(deleted_by(t, "INSERT INTO users VALUES (2); TRUNCATE users"), [0])
    t.sql("DROP TABLE users")
    equal(t.sql("SELECT count(*) FROM quorate.rules"), 0)


def test_a_changed_column_never_stops_invalidation_silently(t: Fixture) -> None:
    start_with_users(t)
    equal(deleted_by(t, "ALTER TABLE users RENAME TO people; INSERT INTO people VALUES (1)"), [1])
    for change in ("DROP id", "RENAME id TO number"):
        raises(psycopg.DatabaseError, "stop_invalidating", partial(t.sql, f"ALTER TABLE people {change}; UPDATE people SET name = 'Ada'"))
    t.sql("ALTER TABLE people RENAME id TO number")
    t.sql("SELECT quorate.stop_invalidating('people', 'user:{id}'), quorate.invalidate('people', 'user:{number}')")
    equal(deleted_by(t, "UPDATE people SET name = 'Ada'"), [1])


def test_keys_are_independent_of_the_writers_settings(t: Fixture) -> None:
    t.start()
    t.sql("CREATE TABLE visits (at timestamptz, paid bool); SELECT quorate.invalidate('visits', '{at}/{paid}')")
    t.cache.set(key := "2020-01-31 03:00:00+00/t", "cached")
    t.sql("SET TimeZone = 9; SET DateStyle = German; INSERT INTO visits VALUES ('2020-01-31 12:00', true)")
    t.catch_up()
    equal(t.cache.get(key), None)


def test_a_bulk_change_is_applied_in_parts_with_its_commands_last(t: Fixture) -> None:
    start_with_users(t)
    rows = 40_000
    t.cache.mset({f"user:{n}": "cached" for n in range(0, rows + 1, 100)})
    before = t.cluster_transactions()
    with t.db.transaction():
        t.emit("RPUSH", "jobs", "before")
        t.sql("INSERT INTO users SELECT generate_series(0, %s::int)", rows)
        t.emit("RPUSH", "jobs", "after")
    wait_until("the commands are applied", t.jobs)
    equal(t.cache.keys("user:*"), [])
    assert t.cluster_transactions() - before >= 3
    t.catch_up()
    equal((t.jobs(), t.dead_letters()), (["before", "after"], []))
