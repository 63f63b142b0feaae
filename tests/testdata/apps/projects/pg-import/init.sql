CREATE TABLE authors (name text);
SELECT pg_sleep(80);  -- as long as a large dump takes
CREATE TABLE notes (text text);
