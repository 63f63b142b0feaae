DROP TABLE dropped_later;
ALTER ROLE app PASSWORD 'changed';
CREATE ROLE readers;
CREATE ROLE "Report User" LOGIN PASSWORD 'reports' IN ROLE readers;
GRANT SELECT ON orders TO readers;
CREATE TABLE audit (item text, data bytea);
CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER
    AS $$ BEGIN INSERT INTO audit VALUES (NEW.item, '\x00ff0d0a'); RETURN NEW; END $$;
CREATE TRIGGER noted AFTER INSERT ON orders FOR EACH ROW EXECUTE FUNCTION note();
CREATE PROCEDURE place(name text) LANGUAGE sql AS $$ INSERT INTO orders (item) VALUES (name) $$;
CALL place('Käse');
CREATE DATABASE "second db" OWNER app;
ALTER DATABASE "second db" SET work_mem = '8MB';
\connect "second db"
CREATE EXTENSION citext;
CREATE TABLE lines (line citext);
-- The load edits such lines, but must leave them alone in the data.
INSERT INTO lines VALUES ('DROP ROLE app;'), ('CREATE ROLE app;');
SELECT lo_from_bytea(4711, 'a large object');
