-- The SQL side of Quorate's relay. Run it in one transaction, also over an earlier version. It needs no replication slot and no cluster.

-- Version 0.3 has kept commands in the WAL, where this version doesn't look. Version 0.4 drops quorate.relays when it has applied them all.
-- The relay also runs this first block by itself.
DO $$
BEGIN
    IF to_regclass('quorate.relays') IS NULL THEN
        RETURN;
    END IF;
    -- A schema that has never had a relay, as from a dump without data, has no such commands.
    PERFORM FROM quorate.relays;
    IF NOT FOUND AND to_regclass('quorate.progress') IS NOT NULL THEN
        PERFORM FROM quorate.progress;
    END IF;
    IF FOUND THEN
        RAISE SQLSTATE 'QR003' USING MESSAGE = 'quorate: this database may still have commands of a relay of version 0.3. Run '
            '`quorate relay` of version 0.4.0 for each name, until one logs "all commands of version 0.3 are applied". Then try again';
    END IF;
END $$;

DO $$
BEGIN
    -- With IF NOT EXISTS, the schema's owner would still need the right to create one.
    IF to_regnamespace('quorate') IS NULL THEN
        CREATE SCHEMA quorate;
    END IF;
    PERFORM set_config('quorate.has_new_tables', (to_regclass('quorate.outbox') IS NULL)::text, false),
        set_config('quorate.has_new_functions', (to_regproc('quorate.send') IS NULL)::text, false);
    -- Earlier versions have left these tables. A role named quorate may have one of its own with such a name.
    IF EXISTS (SELECT FROM pg_attribute WHERE attrelid = to_regclass('quorate.secret') AND attname = 'prefix' AND attnum = 1) THEN
        DROP TABLE IF EXISTS quorate.secret, quorate.relays;
    END IF;
END $$;

-- What transactions have emitted. The relay deletes rows once the cluster has them.
CREATE TABLE IF NOT EXISTS quorate.outbox (
    -- These two name the transaction.
    era bigint NOT NULL,
    xid bigint NOT NULL,
    -- Orders the rows. Unlike a sequence, it is never set back by loading a dump.
    lsn pg_lsn NOT NULL,
    emitted_at timestamptz NOT NULL,
    database int NOT NULL,
    -- The bytes of the words, plus their overhead in the cluster.
    size int NOT NULL,
    -- c for a command, i for the key of an invalidation, r for the key of a receipt.
    kind text NOT NULL,
    words bytea[] NOT NULL,
    PRIMARY KEY (era, xid, lsn)
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000, autovacuum_vacuum_cost_delay = 0);

-- One row for each name of a relay. A row of the outbox stays until all of them have applied it.
CREATE TABLE IF NOT EXISTS quorate.progress (
    name text PRIMARY KEY,
    -- The cluster's ledger has it too, so that no other database can use that.
    id text NOT NULL,
    -- A recent copy of the ledger.
    version bigint NOT NULL DEFAULT 0,
    ledger text,
    -- Whether the outbox may have commits that are older than the slot.
    is_slot_new boolean NOT NULL DEFAULT false,
    -- Which commit holds up the others, and why.
    obstacle text
);

DO $$
BEGIN
    -- With IF NOT EXISTS, each installation would wait for the table's readers, such as pg_dump.
    IF NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = 'quorate.progress'::regclass AND attname = 'listed_roles') THEN
        -- The roles of the last `install --revoke-unlisted` for this name.
        ALTER TABLE quorate.progress ADD listed_roles text[] NOT NULL DEFAULT '{}';
    END IF;
END $$;

-- Commits that a relay passes over. Their rows stay in the outbox.
CREATE TABLE IF NOT EXISTS quorate.skipped (relay text, era bigint, xid bigint, reason text NOT NULL, PRIMARY KEY (relay, era, xid));

-- A data-only dump must not add relays to a database that has its own: the outbox would wait for them for ever. Since this function is
-- stable, it doesn't see the rows of the statement that it runs in.
CREATE OR REPLACE FUNCTION quorate.keep_own_relays() RETURNS trigger
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN CASE WHEN NEW.ledger IS NULL OR NOT EXISTS (SELECT FROM quorate.progress) THEN NEW END;
END $$;
CREATE OR REPLACE TRIGGER keep_own_relays BEFORE INSERT ON quorate.progress FOR EACH ROW EXECUTE FUNCTION quorate.keep_own_relays();

-- Transaction ids are used again after a failover or a restore. But those start another server or make another table, which changes this.
CREATE OR REPLACE FUNCTION quorate.era() RETURNS bigint
LANGUAGE sql STABLE AS $$
    SELECT (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint + 'quorate.outbox'::regclass::oid::bigint
$$;

-- Adds a row to the outbox. It runs with the rights and the search path of the functions below.
CREATE OR REPLACE FUNCTION quorate.send(kind bytea, database int, words bytea[]) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    -- One transaction of the cluster holds 80 MiB, of which nine tenths may be words. The relay needs a little for itself.
    emitted_max CONSTANT bigint := 83820544;
    value_max CONSTANT int := 64 << 20;
    words_max CONSTANT int := 1 << 21;
    -- Like the rows, this setting is undone by a rollback to a savepoint.
    emitted bigint := nullif(current_setting('quorate.emitted', true), '');
    -- The binary form of an array has a header of 20 bytes, and a length in front of each element.
    bytes bigint := octet_length(array_send(words)) - 20 - 4 * cardinality(words);
    size bigint := 512 + 32 * cardinality(words) + bytes;
    xid bigint := pg_current_xact_id()::text;
    ignored text;
BEGIN
    IF database IS NULL OR database NOT BETWEEN 0 AND 16383 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'quorate: the database must be a number from 0 to 16383';
    ELSIF array_ndims(words) IS DISTINCT FROM 1 THEN
        RAISE invalid_parameter_value USING MESSAGE = 'quorate: the command is empty or NULL. Pass its name and its arguments';
    ELSIF array_position(words, NULL) IS NOT NULL THEN
        RAISE null_value_not_allowed USING
            MESSAGE = format('quorate: word %s of the command is NULL. Use coalesce() for a default', array_position(words, NULL));
    ELSIF kind = 'c' AND size > value_max THEN
        IF cardinality(words) > words_max OR (SELECT max(length(word)) FROM unnest(words) word) > value_max THEN
            RAISE program_limit_exceeded USING MESSAGE = format('quorate: a command may have %s words, each of 64 MiB', words_max);
        END IF;
    END IF;
    IF emitted IS NULL THEN
        -- Tells the relay this transaction's place in the order of commits. Any role can write such a message, so it grants nothing.
        ignored := pg_logical_emit_message(true, 'quorate', int8send(quorate.era()) || int8send(xid));
    END IF;
    emitted := coalesce(emitted, 0) + CASE kind WHEN 'c' THEN greatest(size, bytes * 10 / 9) ELSE 0 END;
    IF emitted > emitted_max THEN
        RAISE program_limit_exceeded USING
            MESSAGE = 'quorate: this transaction emits more than the cluster can apply at once: 71 MiB, or about 130,000 small commands',
            HINT = 'Commit in several parts, or pass many values to one command.';
    END IF;
    ignored := set_config('quorate.emitted', emitted::text, true);
    INSERT INTO quorate.outbox
    VALUES (quorate.era(), xid, pg_current_wal_insert_lsn(), clock_timestamp(), database, size, encode(kind, 'escape'), words);
END $$;

CREATE OR REPLACE FUNCTION quorate.emit_bytes(database int, VARIADIC command bytea[]) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM quorate.send('c'::bytea, database, command);
END $$;

CREATE OR REPLACE FUNCTION quorate.emit_to(database int, VARIADIC command text[]) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan AS $$
BEGIN
    PERFORM quorate.send('c'::bytea, database, ARRAY(SELECT convert_to(word, 'UTF8') FROM unnest(command) word));
END $$;

CREATE OR REPLACE FUNCTION quorate.emit(VARIADIC command text[]) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET plan_cache_mode = force_generic_plan AS $$
BEGIN
    PERFORM quorate.send('c'::bytea, 0, ARRAY(SELECT convert_to(word, 'UTF8') FROM unnest(command) word));
END $$;

-- The name of a list that gets this transaction's outcome.
CREATE OR REPLACE FUNCTION quorate.receipt(database int DEFAULT 0) RETURNS text
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    key text := '{quorate}:receipt:' || gen_random_uuid();
BEGIN
    PERFORM quorate.send('r'::bytea, database, ARRAY[convert_to(key, 'UTF8')]);
    RETURN key;
END $$;

-- A word as text. Binary ones are written in hexadecimal, behind \x.
CREATE OR REPLACE FUNCTION quorate.readable(word bytea) RETURNS text
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN convert_from(word, 'UTF8');
EXCEPTION WHEN data_exception THEN
    RETURN E'\\x' || encode(word, 'hex');
END $$;

-- The outbox, for people and for the tests of applications.
CREATE OR REPLACE VIEW quorate.commands AS
SELECT xid, emitted_at, CASE kind WHEN 'c' THEN 'command' WHEN 'i' THEN 'invalidation' WHEN 'r' THEN 'receipt' END AS kind, database,
    ARRAY(SELECT quorate.readable(word) FROM unnest(words) word) AS command
FROM quorate.outbox
ORDER BY era = quorate.era(), lsn;

-- The trigger of all rules. Its arguments are the template, the database, and the results of parse_template.
--
-- It must run no code of the table's owner, which would get this function's rights. So it doesn't query the table, and prints values by
-- format() instead of casts. The settings make a key independent of the writer's session.
CREATE OR REPLACE FUNCTION quorate.on_change() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET TimeZone = 'UTC' SET DateStyle = 'ISO' SET IntervalStyle = 'postgres' SET bytea_output = 'hex' SET extra_float_digits = 1 AS $$
DECLARE
    key_sql CONSTANT text := 'CASE WHEN num_nulls($1%1$s) = 0 THEN convert_to(format($1%1$s), ''UTF8'') END';
    column_name text;
    old_columns text := '';
    new_columns text := '';
    old_key bytea;
    new_key bytea;
BEGIN
    IF TG_OP = 'TRUNCATE' THEN
        PERFORM quorate.send('i'::bytea, TG_ARGV[1]::int, ARRAY[convert_to(key, 'UTF8')])
            FROM unnest(current_setting('quorate.truncated_keys')::text[]) key;
        PERFORM set_config('quorate.truncated_keys', '', true);
        RETURN NULL;
    END IF;
    -- This block writes nothing, so its subtransaction needs no id.
    BEGIN
        FOREACH column_name IN ARRAY TG_ARGV[3]::text[] LOOP
            -- Raises if there is no such column, in which case (row).name would call a function of that name.
            PERFORM has_column_privilege(TG_RELID, column_name, 'SELECT');
            old_columns := old_columns || format(', ($2).%I', column_name);
            new_columns := new_columns || format(', ($3).%I', column_name);
        END LOOP;
        EXECUTE format('SELECT %s, %s', format(key_sql, old_columns), format(key_sql, new_columns))
            INTO old_key, new_key USING TG_ARGV[2], OLD, NEW;
    EXCEPTION WHEN undefined_column THEN
        RAISE undefined_column USING
            MESSAGE = format('quorate: the rule %L of table %s is outdated: %s', TG_ARGV[0], TG_RELID::regclass, SQLERRM),
            HINT = 'Remove it with quorate.stop_invalidating(), and add a new one with quorate.invalidate().';
    END;
    IF old_key IS NOT NULL THEN
        PERFORM quorate.send('i'::bytea, TG_ARGV[1]::int, ARRAY[old_key]);
    END IF;
    IF new_key IS NOT NULL AND new_key IS DISTINCT FROM old_key THEN
        PERFORM quorate.send('i'::bytea, TG_ARGV[1]::int, ARRAY[new_key]);
    END IF;
    RETURN NULL;
END $$;

-- Runs just before on_change at a TRUNCATE, with the same arguments, and leaves the table's keys for it. It has only the writer's rights,
-- since planning a query can run code of the table's owner.
CREATE OR REPLACE FUNCTION quorate.before_truncate() RETURNS trigger
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET row_security = off
SET TimeZone = 'UTC' SET DateStyle = 'ISO' SET IntervalStyle = 'postgres' SET bytea_output = 'hex' SET extra_float_digits = 1 AS $$
DECLARE
    keys_max CONSTANT int := 5000000;
    columns text := (SELECT string_agg(format(', %I', name), '') FROM unnest(TG_ARGV[3]::text[]) name);
    keys text[];
BEGIN
    EXECUTE format('SELECT ARRAY(SELECT DISTINCT format($1%1$s) COLLATE "C" FROM %2$s "{row}" WHERE num_nulls($1%1$s) = 0 LIMIT $2)',
        columns, TG_RELID::regclass) INTO keys USING TG_ARGV[2], keys_max + 1;
    IF cardinality(keys) > keys_max THEN
        RAISE program_limit_exceeded USING MESSAGE = format('there are more than %s', keys_max);
    END IF;
    PERFORM set_config('quorate.truncated_keys', keys::text, true);
    RETURN NULL;
EXCEPTION WHEN undefined_column OR insufficient_privilege OR program_limit_exceeded THEN
    RAISE USING ERRCODE = SQLSTATE,
        MESSAGE = format('quorate: TRUNCATE cannot read the keys of the rule %L of table %s: %s', TG_ARGV[0], TG_RELID::regclass, SQLERRM),
        HINT = 'Use DELETE, or remove the rule with quorate.stop_invalidating().';
END $$;

-- Turns 'user:{id}' into the pattern 'user:%s' and the columns {id}.
CREATE OR REPLACE FUNCTION quorate.parse_template("table" regclass, key_template text, OUT pattern text, OUT columns text[])
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    part text[];
BEGIN
    pattern := '';
    columns := '{}';
    FOR part IN SELECT regexp_matches(key_template, '([{][{]|[}][}]|[^{}])|[{]([^{}]+)[}]|.', 'g') LOOP
        IF part[1] IS NOT NULL THEN
            pattern := pattern || replace(left(part[1], 1), '%', '%%');
        ELSIF part[2] IS NULL THEN
            RAISE invalid_parameter_value USING
                MESSAGE = format('quorate: the template %L has a stray brace. Write {column}, or {{ and }} for braces', key_template);
        ELSIF EXISTS (SELECT FROM pg_attribute WHERE attrelid = "table" AND attname = part[2] AND attnum > 0 AND NOT attisdropped) THEN
            pattern := pattern || '%s';
            columns := columns || part[2];
        ELSE
            RAISE undefined_column USING
                MESSAGE = format('quorate: table %s has no column %I. For a hash tag, write {{ and }}', "table", part[2]);
        END IF;
    END LOOP;
END $$;

-- A table with its partitions and the tables that inherit from it.
CREATE OR REPLACE FUNCTION quorate.family("table" regclass) RETURNS SETOF oid
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    WITH RECURSIVE tree(id) AS (SELECT "table"::oid UNION SELECT inhrelid FROM pg_inherits JOIN tree ON inhparent = id)
    SELECT id FROM tree
$$;

-- Adds a rule. It runs with the caller's rights, so that nobody gets a trigger onto another's table.
CREATE OR REPLACE FUNCTION quorate.invalidate("table" regclass, key_template text, database int DEFAULT 0) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    trigger_name text := format('quorate_%s_%s', left(encode(sha256(convert_to(key_template, 'UTF8')), 'hex'), 16), database);
    parsed record;
    member record;
    arguments text;
BEGIN
    IF (key_template <> '' AND database BETWEEN 0 AND 16383) IS NOT TRUE
        OR NOT EXISTS (SELECT FROM pg_class WHERE oid = "table" AND relkind IN ('r', 'p')) THEN
        RAISE invalid_parameter_value USING MESSAGE = 'quorate: a rule needs a table, a key template, and a database from 0 to 16383';
    END IF;
    parsed := quorate.parse_template("table", key_template);
    arguments := format('%L, %L, %L, %L', key_template, database, parsed.pattern, parsed.columns);
    FOR member IN SELECT oid::regclass AS id, relispartition FROM pg_class WHERE oid IN (SELECT quorate.family("table")) LOOP
        -- PostgreSQL copies row triggers to partitions, also to later ones, but not those for TRUNCATE.
        IF member.id = "table" OR NOT member.relispartition THEN
            EXECUTE format('CREATE OR REPLACE TRIGGER %I AFTER INSERT OR UPDATE OR DELETE ON %s
                FOR EACH ROW EXECUTE FUNCTION quorate.on_change(%s)', trigger_name, member.id, arguments);
        END IF;
        -- Triggers fire in the order of their names.
        EXECUTE format('CREATE OR REPLACE TRIGGER %1$I BEFORE TRUNCATE ON %3$s EXECUTE FUNCTION quorate.before_truncate(%4$s);
            CREATE OR REPLACE TRIGGER %2$I BEFORE TRUNCATE ON %3$s EXECUTE FUNCTION quorate.on_change(%4$s)',
            trigger_name || '_read', trigger_name || '_send', member.id, arguments);
    END LOOP;
    -- Other triggers don't fire under session_replication_role = replica, in which logical replication writes.
    FOR member IN SELECT tgrelid::regclass AS id, tgname FROM pg_trigger
        WHERE tgrelid IN (SELECT quorate.family("table")) AND tgname IN (trigger_name, trigger_name || '_read', trigger_name || '_send')
    LOOP
        EXECUTE format('ALTER TABLE ONLY %s ENABLE ALWAYS TRIGGER %I', member.id, member.tgname);
    END LOOP;
END $$;

-- The triggers are the only record of the rules, so these follow their tables through renames, drops and dumps.
CREATE OR REPLACE VIEW quorate.rules AS
SELECT tgrelid::regclass AS "table",
    convert_from(substr(tgargs, 1, position('\x00'::bytea IN tgargs) - 1), getdatabaseencoding()) AS key_template,
    substring(tgname FROM '\d+$')::int AS database
FROM pg_trigger
WHERE tgfoid = 'quorate.on_change'::regproc AND tgparentid = 0 AND tgtype & 1 = 1;

-- Removes a rule, for all databases.
CREATE OR REPLACE FUNCTION quorate.stop_invalidating("table" regclass, key_template text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    one record;
BEGIN
    FOR one IN SELECT tgname, tgrelid FROM pg_trigger
        WHERE tgfoid IN ('quorate.on_change'::regproc, 'quorate.before_truncate'::regproc)
            AND tgparentid = 0 AND tgrelid IN (SELECT quorate.family("table"))
            AND position(convert_to(key_template, getdatabaseencoding()) || decode('00', 'hex') IN tgargs) = 1
    LOOP
        EXECUTE format('DROP TRIGGER %I ON %s', one.tgname, one.tgrelid::regclass);
    END LOOP;
    IF NOT FOUND THEN
        RAISE undefined_object USING MESSAGE = format('quorate: table %s has no rule %L. See the view quorate.rules', "table", key_template);
    END IF;
END $$;

-- Lets a role emit commands, add rules, and dump the database.
CREATE OR REPLACE FUNCTION quorate.allow(role_name text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM pg_roles WHERE rolname = role_name) THEN
        RAISE 'role "%" does not exist. Create it, or correct --allow', role_name;
    END IF;
    EXECUTE format('GRANT USAGE ON SCHEMA quorate TO %1$I; GRANT SELECT ON quorate.rules, quorate.commands, quorate.outbox, quorate.progress,
            quorate.skipped TO %1$I;
        GRANT EXECUTE ON FUNCTION quorate.emit, quorate.emit_to, quorate.emit_bytes, quorate.receipt, quorate.on_change, quorate.before_truncate,
            quorate.parse_template, quorate.family, quorate.invalidate, quorate.stop_invalidating TO %1$I', role_name);
END $$;

-- Undoes allow(). The role's rules stay, or their keys would get stale.
CREATE OR REPLACE FUNCTION quorate.disallow(role_name text) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF role_name = (SELECT pg_get_userbyid(proowner) FROM pg_proc WHERE oid = 'quorate.send'::regproc) THEN
        RAISE invalid_parameter_value USING MESSAGE = format('quorate: role %I owns these functions, so it must keep its rights', role_name);
    END IF;
    EXECUTE format('REVOKE USAGE ON SCHEMA quorate FROM %1$I; REVOKE ALL ON quorate.rules, quorate.commands, quorate.outbox, quorate.progress,
            quorate.skipped FROM %1$I;
        REVOKE ALL ON FUNCTION quorate.emit, quorate.emit_to, quorate.emit_bytes, quorate.receipt, quorate.on_change, quorate.before_truncate,
            quorate.parse_template, quorate.family, quorate.invalidate, quorate.stop_invalidating FROM %1$I', role_name);
END $$;

-- A new function is open to all roles, also after a restore without privileges. The relay calls this when it finds them so.
CREATE OR REPLACE FUNCTION quorate.restrict() RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    REVOKE ALL ON quorate.commands, quorate.outbox, quorate.progress, quorate.skipped FROM PUBLIC;
    REVOKE ALL ON FUNCTION quorate.send, quorate.emit, quorate.emit_to, quorate.emit_bytes, quorate.receipt, quorate.on_change,
        quorate.before_truncate, quorate.parse_template, quorate.family, quorate.invalidate, quorate.stop_invalidating, quorate.allow,
        quorate.disallow, quorate.restrict FROM PUBLIC;
    -- pg_dump reads all tables, so the database's owner must be able to.
    GRANT USAGE ON SCHEMA quorate TO pg_database_owner;
    GRANT SELECT ON quorate.commands, quorate.outbox, quorate.progress, quorate.skipped TO pg_database_owner;
END $$;

DO $$
DECLARE
    role_name text;
BEGIN
    -- ALTER DEFAULT PRIVILEGES is meant for an application's own objects. It must not let a role write to the cluster.
    FOR role_name IN SELECT rolname FROM pg_class, aclexplode(relacl) JOIN pg_roles ON pg_roles.oid = grantee
        WHERE pg_class.oid = 'quorate.outbox'::regclass AND grantee <> relowner AND current_setting('quorate.has_new_tables', true) = 'true'
    LOOP
        EXECUTE format('REVOKE INSERT, UPDATE, DELETE, TRUNCATE, TRIGGER ON quorate.outbox, quorate.progress, quorate.skipped FROM %I', role_name);
    END LOOP;
    FOR role_name IN SELECT rolname FROM pg_proc, aclexplode(proacl) JOIN pg_roles ON pg_roles.oid = grantee
        WHERE pg_proc.oid = 'quorate.emit'::regproc AND grantee <> proowner
    LOOP
        IF current_setting('quorate.has_new_functions', true) = 'true' THEN
            EXECUTE format('REVOKE ALL ON FUNCTION quorate.send, quorate.emit, quorate.emit_to, quorate.emit_bytes, quorate.receipt,
                quorate.on_change, quorate.invalidate FROM %I', role_name);
        ELSIF EXISTS (SELECT FROM pg_namespace, aclexplode(nspacl) WHERE nspname = 'quorate' AND pg_get_userbyid(grantee) = role_name)
            AND has_function_privilege(role_name, 'quorate.invalidate'::regproc, 'EXECUTE') THEN
            -- An earlier version has allowed it, so it gets the rights of this one.
            PERFORM quorate.allow(role_name);
        END IF;
    END LOOP;
    PERFORM quorate.restrict();
END $$;
