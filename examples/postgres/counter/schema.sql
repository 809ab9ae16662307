-- total is the sum of a partition's counted messages.
CREATE TABLE counters (
    topic     text,
    partition integer,
    total     bigint NOT NULL DEFAULT 0,
    PRIMARY KEY (topic, partition)
);

-- One row for each counted message. The timestamp tells messages at a reused offset apart.
CREATE TABLE counted (
    topic        text,
    partition    integer,
    "offset"     bigint,
    timestamp_ms bigint,
    amount       bigint NOT NULL,
    PRIMARY KEY (topic, partition, "offset", timestamp_ms)
);

-- The fencing token of each partition's latest owner. Tokens compare only within one group.
CREATE TABLE owners (
    group_id  text,
    topic     text,
    partition integer,
    token     bigint NOT NULL,
    PRIMARY KEY (group_id, topic, partition)
);
