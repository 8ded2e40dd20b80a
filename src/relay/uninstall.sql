-- Removes what install.sql has made, unless another relay needs it.

-- Dropping a trigger locks its table, and other sessions queue behind that.
SET LOCAL lock_timeout = '5s';

DO $$
DECLARE
    publication text;
BEGIN
    IF EXISTS (SELECT FROM quorate.progress) THEN
        RETURN;
    END IF;
    FOR publication IN SELECT pubname FROM pg_publication WHERE pubname ~ '^quorate(_relay_[0-9]+)?$' LOOP
        EXECUTE format('DROP PUBLICATION %I', publication);
    END LOOP;
    DROP VIEW quorate.rules, quorate.commands;
    DROP TABLE quorate.outbox, quorate.progress, quorate.skipped;
    DROP FUNCTION quorate.on_change, quorate.before_truncate CASCADE;
    DROP FUNCTION quorate.send, quorate.emit, quorate.emit_to, quorate.emit_bytes, quorate.receipt, quorate.parse_template,
        quorate.family, quorate.invalidate, quorate.stop_invalidating, quorate.allow, quorate.keep_own_relays, quorate.era,
        quorate.readable, quorate.disallow, quorate.restrict;
    BEGIN
        DROP SCHEMA quorate;
    EXCEPTION WHEN dependent_objects_still_exist THEN
        -- A role named quorate creates its own tables here by default. They must survive.
        NULL;
    END;
END $$;
