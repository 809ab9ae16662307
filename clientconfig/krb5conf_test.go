package clientconfig

import (
	"context"
	"net"
	"os"
	"strconv"
	"testing"

	"github.com/IBM/sarama"
	"github.com/jcmturner/gokrb5/v8/config"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

// distributionKrb5Conf returns a krb5.conf in Fedora's layout, with the realm in an included file.
func distributionKrb5Conf(t *testing.T, kdc string) string {
	dir := t.TempDir()
	write(t, dir+"/realm", "[libdefaults]\ndefault_realm = TEST\nudp_preference_limit = 1\n[realms]\nTEST = {\nkdc = "+kdc+"\n}\n")
	return tempFile(t, "includedir "+dir+"\n[libdefaults]\ndns_canonicalize_hostname = fallback\ndns_lookup_kdc = false\ndefault_ccache_name = KEYRING:persistent:%{uid}\n")
}

func keytabProperties(t *testing.T) string {
	return gssapi + "\nsasl.kerberos.principal=hunter2/host\nsasl.kerberos.keytab=" + tempFile(t, string(keytabData(t)))
}

func TestKrb5ConfWithIncludesWorksWithAnySaramaClient(t *testing.T) {
	t.Setenv("KRB5_CONFIG", distributionKrb5Conf(t, "127.0.0.1"))
	c := mustParse(t, keytabProperties(t)).Sarama.Net.SASL.GSSAPI
	assert.Equal(t, "TEST", c.Realm)
	loaded, err := config.Load(c.KerberosConfigPath)
	require.NoError(t, err)
	assert.Equal(t, []string{"127.0.0.1:88"}, loaded.Realms[0].KDC)
}

func TestKerberosConfiguredInCodeFindsKDCInIncludedFile(t *testing.T) {
	kdc, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	contacted := make(chan bool, 1)
	go func() {
		conn, err := kdc.Accept()
		contacted <- err == nil
		_ = kdc.Close()
		if err == nil {
			_ = conn.Close()
		}
	}()
	c := sarama.NewConfig()
	sasl := &c.Net.SASL
	sasl.Enable, sasl.Mechanism, sasl.Handshake = true, sarama.SASLTypeGSSAPI, false // the embedded broker would refuse the mechanism
	sasl.GSSAPI = sarama.GSSAPIConfig{
		AuthType: sarama.KRB5_USER_AUTH, ServiceName: "kafka", Username: "u", Password: "p", Realm: "TEST",
		KerberosConfigPath: distributionKrb5Conf(t, kdc.Addr().String()),
	}
	ctx, cancel := context.WithCancel(testContext(t))
	brokers, done := testutil.NewCluster(t).Addrs(), make(chan error)
	go func() {
		_, err := marshal.DialContext(ctx, "test", brokers, marshal.WithSaramaConfig(c), marshal.WithLogger(testutil.Logger(t)))
		_ = kdc.Close()
		done <- err
	}()
	reached := <-contacted
	cancel()
	assert.True(t, reached, <-done)
}

func TestDefaultTicketCacheComesFromKrb5Conf(t *testing.T) {
	path, _ := setTicketCache(t)
	t.Setenv("KRB5CCNAME", "")
	named := path + strconv.Itoa(os.Getuid())
	require.NoError(t, os.Rename(path, named))
	t.Setenv("KRB5_CONFIG", tempFile(t, "[libdefaults]\ndefault_ccache_name = FILE:"+path+"%{uid}\n"))
	assert.Equal(t, named, mustParse(t, gssapi).Sarama.Net.SASL.GSSAPI.CCachePath)
	t.Setenv("KRB5CCNAME", "KCM:")
	assertRefused(t, gssapi, "cannot read a KCM cache; set KRB5CCNAME=FILE:")
}
