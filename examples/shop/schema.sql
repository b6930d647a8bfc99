-- schema.sql
CREATE TABLE orders (id text PRIMARY KEY, warehouse text, quantity int, shipped bool DEFAULT false);
CREATE TABLE reports (period text PRIMARY KEY, sold bigint);
CREATE TABLE fences (name text PRIMARY KEY, token bigint NOT NULL);
