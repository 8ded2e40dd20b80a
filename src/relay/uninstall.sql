-- Removes what install.sql has made, unless another relay needs it.

-- Dropping a trigger locks its table, and other sessions queue behind that.
SET LOCAL lock_timeout = '5s';

DO $$
BEGIN
    IF EXISTS (SELECT FROM quorate.relays) THEN
        RETURN;
    END IF;
    DROP PUBLICATION IF EXISTS quorate;
    DROP VIEW quorate.rules;
    DROP FUNCTION quorate.on_change, quorate.before_truncate CASCADE;
    DROP FUNCTION quorate.send, quorate.emit, quorate.emit_to, quorate.emit_bytes, quorate.receipt, quorate.parse_template,
        quorate.family, quorate.invalidate, quorate.stop_invalidating, quorate.allow;
    DROP TABLE quorate.secret, quorate.relays;
    BEGIN
        DROP SCHEMA quorate;
    EXCEPTION WHEN dependent_objects_still_exist THEN
        -- A role named quorate creates its own tables here by default. They must survive.
        NULL;
    END;
END $$;
