"""`install` with its advice, `uninstall`, and bad arguments."""

from concurrent.futures import ThreadPoolExecutor

from relay_cases.fixture import Fixture, mentions
from support import relays
from support.expect import equal
from support.wait import wait_until


def test_installing_again_keeps_rules_and_waiting_commits(t: Fixture) -> None:
    mentions(t.run("install"), "max_slot_wal_keep_size")
    t.sql("CREATE TABLE users (id int); SELECT quorate.invalidate('users', 'user:{id}')")
    t.emit("RPUSH", "jobs", "waiting")
    t.run("install")
    t.relay()
    t.catch_up()
    t.run("install")
    t.cache.set("user:1", "cached")
    t.sql("INSERT INTO users VALUES (1)")
    t.catch_up()
    equal((t.jobs(), t.cache.get("user:1")), (["waiting"], None))
    equal(t.sql("SELECT array_agg(extname::text) FROM pg_extension"), ["plpgsql"])


def test_install_waits_for_a_transaction_despite_the_databases_timeouts(t: Fixture) -> None:
    writer = t.connect()
    for setting in t.sql("SELECT array_agg(name) FROM pg_settings WHERE name ~ '^(lock|statement|transaction)_timeout'"):
        t.sql(f"ALTER DATABASE {t.name} SET {setting} = '1s'")
    has_waited = "SELECT count(*) FROM pg_locks WHERE waitstart < now() - interval '1.5s'"
    with ThreadPoolExecutor() as threads, writer.transaction():
        writer.execute("CREATE TABLE users (id int)")
        install = threads.submit(t.run, "install")
        wait_until("the timeouts have passed", lambda: install.done() or t.sql(has_waited))
    mentions(install.result(), "is installed")


def test_the_slot_is_a_failover_slot_from_postgres_17_on(t: Fixture) -> None:
    t.run("install")
    equal(t.slot("to_jsonb(pg_replication_slots) -> 'failover'"), True if t.db.info.server_version >= 170000 else None)


def test_a_schema_loaded_without_data_takes_commands(t: Fixture) -> None:
    t.run("install")
    t.sql("CREATE TABLE users (id int); SELECT quorate.invalidate('users', 'user:{id}')")
    t.dump("--schema-only")
    t.run("uninstall")
    t.sql("DROP TABLE users")
    t.restore()
    t.cache.set("user:1", "cached")
    t.sql("INSERT INTO users VALUES (1)")
    t.start()
    t.catch_up()
    equal(t.cache.get("user:1"), None)


def test_the_printed_sql_needs_no_slot_no_cluster_and_no_superuser(t: Fixture) -> None:
    t.restart_postgres(wal_level="replica")
    t.sql(f'CREATE ROLE migrator LOGIN; CREATE ROLE "it\'s" LOGIN; ALTER DATABASE {t.name} OWNER TO migrator')
    for _ in range(2):
        t.connect("migrator").execute(relays.run("sql", "--allow", "it's"))
    t.connect("it's").execute("SELECT quorate.emit('RPUSH', 'jobs', 'early')")
    equal(t.sql("SELECT command FROM quorate.commands"), ["RPUSH", "jobs", "early"])
    t.restart_postgres()
    t.start()
    t.connect("migrator").execute(relays.run("sql"))
    t.catch_up()
    equal(t.jobs(), ["early"])


def test_uninstall_keeps_only_dead_letters(t: Fixture) -> None:
    mentions(t.run(code=1), "relay install")
    relay = t.start()
    t.sql("CREATE TABLE users (id int); SELECT quorate.invalidate('users', 'user:{id}')")
    t.emit("NOSUCH")
    t.catch_up()
    mentions(t.run("uninstall", code=1), "stop")
    t.catch_up()
    relay.stop()
    wait_until("the slot is free", lambda: not t.slot("active"))
    t.emit("RPUSH", "jobs", "dropped")
    mentions(t.run("uninstall"), "1 commits were still waiting")
    for rest in ("pg_replication_slots", "pg_publication", "pg_trigger", "pg_namespace WHERE nspname = 'quorate'"):
        equal((rest, t.sql(f"SELECT count(*) FROM {rest}")), (rest, 0))
    equal((t.cache.get(t.position), len(t.dead_letters())), (None, 1))
    t.start()
    t.catch_up()


def test_each_name_gets_all_commands_until_it_is_uninstalled(t: Fixture) -> None:
    t.start()
    t.name += "_second"
    second = t.start()
    t.emit("RPUSH", "jobs", "twice")
    wait_until("both relays have applied the commit", lambda: t.jobs() == ["twice"] * 2)
    t.wait_until_outbox_is_empty()
    t.stop(second)
    t.emit("RPUSH", "jobs", "kept")
    t.name = t.name.removesuffix("_second")
    t.wait_until_confirmed()
    t.name += "_second"
    equal(t.outbox(), 1)
    t.run("uninstall")
    t.wait_until_outbox_is_empty()


def test_advice_on_wal_level_fits_the_provider(t: Fixture) -> None:
    t.restart_postgres(wal_level="replica")
    mentions(t.run("install", code=1), "ALTER SYSTEM SET wal_level", "restart")
    providers = {"rds.logical_replication": "parameter group", "cloudsql.logical_decoding": "cloudsql.logical_decoding", "azure.extensions": "server parameter"}
    for setting, advice in providers.items():
        t.sql(f"ALTER DATABASE {t.name} RESET ALL; ALTER DATABASE {t.name} SET {setting} = 'off'")
        mentions(said := t.run("install", code=1), advice)
        assert "ALTER SYSTEM" not in said, said
    equal(t.sql("SELECT to_regnamespace('quorate')"), None)
    t.restart_postgres()


def test_install_needs_a_slot_a_sender_and_a_primary(t: Fixture) -> None:
    t.sql("SELECT pg_create_physical_replication_slot('other' || n) FROM generate_series(1, current_setting('max_replication_slots')::int) n")
    mentions(t.run("install", code=1), "max_replication_slots")
    t.drop_slots()
    t.restart_postgres(max_wal_senders="0")
    mentions(t.run("install", code=1), "max_wal_senders")
    t.restart_postgres()
    t.postgres.run("touch", "data/standby.signal")
    t.restart_postgres()
    mentions(t.run("install", code=1), "primary")
    assert t.sql("SELECT pg_promote()")


def test_the_advised_rights_are_enough(t: Fixture) -> None:
    t.sql("CREATE ROLE modest LOGIN")
    t.url = t.postgres.url(t.name, "modest")
    mentions(t.run("install", code=1), "ALTER ROLE", "modest", "REPLICATION")
    t.sql("ALTER ROLE modest REPLICATION")
    mentions(t.run("install", code=1), "GRANT CREATE ON DATABASE", t.name)
    t.sql(f"GRANT CREATE ON DATABASE {t.name} TO modest; CREATE ROLE shop LOGIN; CREATE SCHEMA AUTHORIZATION shop")
    t.start("--allow", "shop")
    t.db = t.connect("shop")
    t.sql("CREATE TABLE users (id int); SELECT quorate.invalidate('users', 'user:{id}')")
    for statement in ("INSERT INTO users VALUES (1)", "TRUNCATE users"):
        t.cache.set("user:1", "cached")
        t.sql(statement)
        t.catch_up()
        equal(t.cache.get("user:1"), None)


def test_bad_arguments_are_named(t: Fixture) -> None:
    mentions(t.run("install", url=f"{t.url}?sslmod=require", code=2), "sslmod")
    mentions(t.run("install", url=f"{t.url}?sslmode=always", code=2), "verify-full")
    mentions(t.run("install", url=f"{t.url}?channel_binding=always", code=2), "channel_binding", "require")
    mentions(t.run("install", url=t.postgres.url("missing"), code=1), "missing")
    mentions(t.run("install", "--allow", "stranger", code=1), "stranger")
    mentions(t.run("resume", code=1), "not installed")
    mentions(t.run("retry", code=2), "--xid", "--letter", "--all")
    mentions(t.run("retry", "--letter", "7", code=2), "hyphen")
    mentions(relays.run(t.url, "--addr", "nowhere", code=2), "HOST:PORT")
    t.name = "it's odd"
    mentions(t.run("install", code=2), "name")
    equal(t.sql("SELECT count(*) FROM pg_replication_slots"), 0)
