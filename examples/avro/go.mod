module github.com/kafka-marshal/marshal/examples/avro

go 1.26.0

replace github.com/kafka-marshal/marshal => ../..

require (
	github.com/kafka-marshal/marshal v0.0.0-00010101000000-000000000000
	github.com/twmb/avro v1.11.0
	github.com/twmb/franz-go/pkg/sr v1.9.0
)
