//go:build integration

package integration

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/clientconfig"
	"github.com/kafka-marshal/marshal/testutil"
)

func TestPropertiesFileConnectsWithTLSAndSASL(t *testing.T) {
	requireBrokers(t, oneBroker)
	runInParallel(t)
	requireSecureListeners(t)
	dir := filepath.Join(os.Getenv("KAFKA_LAB"), "tls")
	trust := "ssl.ca.location=" + dir + "/ca.pem\n"
	sasl := trust + "security.protocol=SASL_SSL\nbootstrap.servers=" + kafkaScript(t, "addrs", "sasltls")
	for name, text := range map[string]string{
		"mutual TLS": trust + "security.protocol=SSL\nssl.keystore.location=" + dir + "/client.pem\nbootstrap.servers=" + kafkaScript(t, "addrs", "mtls"),
		"PLAIN":      sasl + "sasl.mechanisms=PLAIN\nsasl.username=worker\nsasl.password=worker-secret",
		"SCRAM":      sasl + "sasl.mechanism=SCRAM-SHA-512\nsasl.jaas.config=ScramLoginModule required username='worker' password='worker-secret';",
		"command":    sasl + "sasl.mechanism=OAUTHBEARER\nsasl.oauthbearer.token.command=echo " + unsignedToken(time.Hour),
	} {
		t.Run(name, func(t *testing.T) { consumeWithProperties(t, text, 0) })
	}
	t.Run("client credentials", func(t *testing.T) {
		const lifetime = 4 * time.Second
		var issued atomic.Int32
		endpoint := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			issued.Add(1)
			w.Header().Set("Content-Type", "application/json")
			fmt.Fprintf(w, `{"access_token":%q}`, unsignedToken(lifetime))
		}))
		defer endpoint.Close()
		consumeWithProperties(t, sasl+"sasl.mechanism=OAUTHBEARER\nsasl.oauthbearer.client.id=id\nsasl.oauthbearer.client.secret=secret\n"+
			"sasl.oauthbearer.token.endpoint.url="+endpoint.URL, 2*lifetime)
		require.Greater(t, issued.Load(), int32(1))
		figure(t, "%d tokens", issued.Load())
	})
}

// TestKerberos runs under testutil/realkafka/kerberos.sh.
func TestKerberos(t *testing.T) {
	keytab := os.Getenv("MARSHAL_KEYTAB")
	if keytab == "" {
		t.Skip("run testutil/realkafka/kerberos.sh")
	}
	sasl := "security.protocol=SASL_PLAINTEXT\nsasl.kerberos.service.name=kafka\nbootstrap.servers=" + kafkaScript(t, "addrs", "sasl")
	t.Run("keytab", func(t *testing.T) { // runs for two SASL sessions
		consumeWithProperties(t, sasl+`sasl.jaas.config=Krb5LoginModule required useKeyTab=true principal="worker" keyTab="`+keytab+`";`, 8*time.Second)
	})
	t.Run("ticket cache", func(t *testing.T) {
		out, err := exec.Command("kinit", "-kt", keytab, "worker").CombinedOutput()
		require.NoError(t, err, "%s", out)
		consumeWithProperties(t, sasl, 0)
	})
}

func unsignedToken(lifetime time.Duration) string {
	encode := base64.RawURLEncoding.EncodeToString
	claims := fmt.Appendf(nil, `{"sub":"worker","exp":%.3f}`, float64(time.Now().Add(lifetime).UnixMilli())/1000)
	return strings.Join([]string{encode([]byte(`{"alg":"none"}`)), encode(claims), ""}, ".")
}

// consumeWithProperties connects a worker and has it receive new messages for at least period.
func consumeWithProperties(t *testing.T, text string, period time.Duration) {
	name, plain := "properties-"+rand.Text(), sarama.NewConfig()
	plain.Version, plain.Producer.Return.Successes, plain.Producer.Retry.Max = sarama.V3_6_0_0, true, 100
	admin, err := sarama.NewClusterAdmin(realBrokers(), plain)
	require.NoError(t, err)
	defer admin.Close()
	require.NoError(t, admin.CreateTopic(name, &sarama.TopicDetail{NumPartitions: 1, ReplicationFactor: 1}, false))

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute+period)
	defer cancel()
	path := filepath.Join(t.TempDir(), "client.properties")
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	cluster, err := clientconfig.Dial(ctx, "worker", path, marshal.WithTopic("__marshal-properties"), marshal.WithLogger(testutil.Logger(t)))
	require.NoError(t, err)
	defer cluster.Terminate()
	m, err := cluster.NewMarshalerContext(ctx, "worker", name)
	require.NoError(t, err)
	consumer, err := m.NewConsumer([]string{name}, marshal.NewConsumerOptions())
	require.NoError(t, err)
	plain.Metadata.Retry.Max = 100
	producer, err := sarama.NewSyncProducer(realBrokers(), plain)
	require.NoError(t, err)
	defer producer.Close()

	start := time.Now()
	for last := false; !last; time.Sleep(100 * time.Millisecond) {
		last = time.Since(start) >= period
		_, offset, err := producer.SendMessage(&sarama.ProducerMessage{Topic: name})
		require.NoError(t, err)
		for received := int64(-1); received < offset; {
			select {
			case msg := <-consumer.ConsumeChannel():
				require.NoError(t, consumer.Commit(msg))
				received = msg.Offset
			case <-ctx.Done():
				t.Fatalf("offset %d was not delivered", offset)
			}
		}
	}
	require.NoError(t, cluster.Close(ctx))
}
