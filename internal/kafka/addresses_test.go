package kafka

import (
	"testing"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestBootstrapAddressesMayHaveListenerSchemes(t *testing.T) {
	s := settings{user: sarama.NewConfig()}
	s.user.Net.TLS.Enable = true
	got, err := s.seeds([]string{"SASL_SSL://a:1, SSL://[::1]:2/", "PLAINTEXT://c:3", "kafka://d"})
	require.NoError(t, err)
	assert.Equal(t, []string{"a:1", "[::1]:2", "c:3", "kafka://d"}, got)

	for _, addr := range []string{"kafka://d", "kafka://d:1/topic", "kafka://d:65536"} {
		_, err = s.seeds([]string{addr})
		assert.ErrorContains(t, err, "must end in host:port")
	}
}

func TestBootstrapWithoutCustomDialerNeedsOneHostPortAddress(t *testing.T) {
	s := settings{user: sarama.NewConfig()}
	for _, odd := range []string{"tls://gateway", "SSL://host", "deploy@bastion:9092", "unix:@kafka"} {
		for _, list := range [][]string{{"a:1", odd}, {odd, "a:1"}} {
			got, err := s.seeds(list)
			require.NoError(t, err)
			assert.Equal(t, list, got)
		}
		_, err := s.seeds([]string{odd})
		assert.ErrorContains(t, err, "WithSaramaConfig", odd)
	}
}

func TestBootstrapAddressesMayBeInQuotes(t *testing.T) {
	s := settings{user: sarama.NewConfig()}
	for _, list := range [][]string{
		{`"a:1,[::1]:2"`}, {`'a:1, [::1]:2'`}, {`"a:1`, `[::1]:2"`}, {`"a:1", "[::1]:2"`}, {"\" a:1,[::1]:2, \"\r"},
		{`"PLAINTEXT://a:1,PLAINTEXT://[::1]:2"`}, {"\ufeff“a:1,[::1]:2”"},
	} {
		got, err := s.seeds(list)
		require.NoError(t, err, list)
		assert.Equal(t, []string{"a:1", "[::1]:2"}, got, list)
	}
	_, err := s.seeds([]string{`""`})
	assert.ErrorContains(t, err, "no broker addresses")
	_, err = s.seeds([]string{`"user:hunter2@a:1"`})
	assert.ErrorContains(t, err, "seems to contain credentials")
}
