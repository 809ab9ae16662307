package clientconfig

import (
	"strings"
	"testing"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/kafka"
)

func TestCompressionPropertiesSetTheProducersCodecAndLevel(t *testing.T) {
	t.Setenv("CODEC", "lz4")
	const (
		standard = sarama.CompressionLevelDefault
		env      = "config.providers=env\nconfig.providers.env.class=org.apache.kafka.common.config.provider.EnvVarConfigProvider\n"
	)
	for file, want := range map[string]struct {
		codec   sarama.CompressionCodec
		level   int
		warning string
	}{
		"client.id=a":       {sarama.CompressionNone, standard, ""},
		"compression.type=": {sarama.CompressionNone, standard, ""},
		"compression.type=none\ncompression.level=5":      {sarama.CompressionNone, standard, ""},
		"Compression.Type : ZSTD \r\n":                    {sarama.CompressionZSTD, standard, ""},
		"compression.codec=snappy\ncompression.level=5":   {sarama.CompressionSnappy, standard, ""},
		"compression.type=gzip\ncompression.codec=lz4":    {sarama.CompressionLZ4, standard, ""},
		"compression.type=lz4\ncompression.codec=inherit": {sarama.CompressionLZ4, standard, ""},
		env + "compression.type=${env:CODEC}":             {sarama.CompressionLZ4, standard, ""},

		"compression.type=gzip\ncompression.gzip.level=3\ncompression.level=7": {sarama.CompressionGZIP, 3, ""},
		"compression.type=gzip\ncompression.zstd.level=19":                     {sarama.CompressionGZIP, standard, ""},
		"compression.type=gzip\ncompression.gzip.level=-1":                     {sarama.CompressionGZIP, standard, ""},
		"compression.type=gzip\ncompression.level=12":                          {sarama.CompressionGZIP, 9, ""},
		"compression.type=lz4\ncompression.lz4.level=17":                       {sarama.CompressionLZ4, 17, ""},
		"compression.type=lz4\ncompression.lz4.level=9":                        {sarama.CompressionLZ4, standard, ""},
		"compression.type=lz4\ncompression.level=9":                            {sarama.CompressionLZ4, 9, ""},
		"compression.type=gzip\ncompression.gzip.level=9":                      {sarama.CompressionGZIP, 9, ""},
		"compression.type=zstd\ncompression.zstd.level=-1":                     {sarama.CompressionZSTD, -1, ""},
		"compression.type=zstd\ncompression.level=-1":                          {sarama.CompressionZSTD, standard, ""},
		"compression.type=zstd\ncompression.level=0":                           {sarama.CompressionZSTD, standard, ""},
		"compression.type=zstd\ncompression.level=12":                          {sarama.CompressionZSTD, 12, ""},

		"compression.type=brotli\ncompression.level=x":     {sarama.CompressionNone, standard, "line 1: compression.type: use none, gzip"},
		"compression.codec='zstd hunter2":                  {sarama.CompressionNone, standard, "without quotes or a comment"},
		env + "compression.type=${env:NO_SUCH_VARIABLE}":   {sarama.CompressionNone, standard, "is not set"},
		"producer.compression.type=zstd":                   {sarama.CompressionNone, standard, "without a prefix"},
		"compression.type=gzip\ncompression.gzip.level=10": {sarama.CompressionGZIP, standard, "line 2: compression.gzip.level: use a number from 0 to 9"},
		"compression.type=zstd\ncompression.level=hunter2": {sarama.CompressionZSTD, standard, "default level"},
	} {
		c, err := Parse([]byte(file))
		require.NoError(t, err, file)
		assert.Equal(t, want.codec, c.Sarama.Producer.Compression, file)
		assert.Equal(t, want.level, c.Sarama.Producer.CompressionLevel, file)
		assert.NoError(t, c.Sarama.Validate(), file)
		assert.Empty(t, kafka.IgnoredSettings(c.Sarama), file)
		if warnings := kafka.FileSettingsOf(c.Sarama).Warnings; want.warning == "" {
			assert.Empty(t, warnings, file)
		} else if assert.Len(t, warnings, 1, file) {
			assert.Contains(t, warnings[0], want.warning)
			assert.NotContains(t, warnings[0], secret)
		}
	}
}

func TestIgnoredProducerPropertiesAreNamedInOneWarning(t *testing.T) {
	warnings := func(lines ...string) []string {
		c, err := Parse([]byte(strings.Join(lines, "\n")))
		require.NoError(t, err)
		return kafka.FileSettingsOf(c.Sarama).Warnings
	}
	assert.Empty(t, warnings("acks=1", "acks=ALL", "request.required.acks=-1", "enable.idempotence=true", "partitioner=murmur2_random",
		"partitioner.class=org.apache.kafka.clients.producer.internals.DefaultPartitioner", "partitioner.ignore.keys=false",
		"value.serializer=org.apache.kafka.common.serialization.ByteArraySerializer", "linger.ms=", "registry.retries=3", "callbacks=2"))

	got := warnings("acks=1", "partitioner.class=hunter2", "partitioner=fnv1a", "producer.override.linger.ms=5",
		"spring.kafka.producer.batch-size=1", "TRANSACTIONAL_ID=hunter2", "enable.idempotence=false")
	require.Len(t, got, 1)
	for _, name := range []string{
		"acks (", "partitioner.class (set RunOptions.Partitioner", "partitioner (set RunOptions.Partitioner", "linger.ms", "batch.size",
		"transactional.id", "enable.idempotence",
	} {
		assert.Contains(t, got[0], name)
	}
	assert.NotContains(t, got[0], secret)
}
