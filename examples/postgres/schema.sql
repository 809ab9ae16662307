CREATE TABLE accounts (
    id      text PRIMARY KEY,
    balance bigint NOT NULL
);

-- The highest fencing token seen for each partition. Tokens compare only within one group.
CREATE TABLE fences (
    group_id  text,
    topic     text,
    partition integer,
    token     bigint NOT NULL,
    PRIMARY KEY (group_id, topic, partition)
);

-- One row for each message that has been applied. The timestamp tells messages at a reused offset apart.
CREATE TABLE applied (
    topic        text,
    partition    integer,
    "offset"     bigint,
    timestamp_ms bigint,
    PRIMARY KEY (topic, partition, "offset", timestamp_ms)
);
