package kafka

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestKerberosRealmLookupIgnoresHostNameCase(t *testing.T) {
	path := filepath.Join(t.TempDir(), "krb5.conf")
	require.NoError(t, os.WriteFile(path, []byte("[libdefaults]\ndns_lookup_kdc = false\n[domain_realm]\nkafka.corp.test = KAFKA\n"), 0o600))
	c := sarama.NewConfig()
	c.Net.SASL.GSSAPI = sarama.GSSAPIConfig{AuthType: sarama.KRB5_USER_AUTH, Username: "u", Password: "p", Realm: "USERS", KerberosConfigPath: path}
	login, err := newKerberosLogin(c, func() {})
	require.NoError(t, err)
	client, err := newRealmFinder(login.auth.Config)
	require.NoError(t, err)
	defer client.Destroy()

	_, _, err = client.GetServiceTicket("kafka/Broker1.Kafka.corp.test")
	require.Error(t, err, "the file names no KDC")
	assert.Equal(t, "KAFKA", client.(realmFinder).Config.ResolveRealm("Broker1.Kafka.corp.test"))
}
