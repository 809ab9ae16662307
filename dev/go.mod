module github.com/kafka-marshal/marshal/dev

go 1.27.0

replace github.com/kafka-marshal/marshal => ../

require (
	github.com/kafka-marshal/marshal v0.0.0-00010101000000-000000000000
	github.com/stretchr/testify v1.12.1
	golang.org/x/sys v0.51.0
)

require (
	go.yaml.in/yaml/v3 v3.0.6 // indirect
	google.golang.org/protobuf v1.36.12 // indirect
)
