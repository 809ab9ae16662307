-- total is the sum of a partition's counted messages. Only the owner with this fencing token may
-- change the row, and only to a higher version.
CREATE TABLE counters (
    topic     text,
    partition integer,
    token     bigint NOT NULL,
    version   bigint NOT NULL,
    counted   bigint[], -- ranges of offsets: {0, 7, 8, 20} is 0 to 19 without 7
    total     bigint NOT NULL DEFAULT 0,
    PRIMARY KEY (topic, partition)
);
