-- The primary key identifies the message, so a redelivered message adds no second row.
CREATE TABLE readings (
    topic        text,
    partition    integer,
    "offset"     bigint,
    timestamp_ms bigint,
    sensor       text NOT NULL,
    humidity     double precision NOT NULL CHECK (humidity BETWEEN 0 AND 100),
    PRIMARY KEY (topic, partition, "offset", timestamp_ms)
);
