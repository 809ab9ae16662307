//go:build integration

package integration

import (
	"bytes"
	"crypto/tls"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/testutil"
	"github.com/kafka-marshal/marshal/testutil/secure"
)

// TestSecurity runs the suite of package secure on a real broker. kafka.sh sets up the listeners that it needs.
func TestSecurity(t *testing.T) {
	requireBrokers(t, oneBroker)
	requireSecureListeners(t)
	secure.Run(t, openSecure)
}

// TestSASLSessionsAreRenewed runs for longer than a SASL session lasts.
func TestSASLSessionsAreRenewed(t *testing.T) {
	requireBrokers(t, oneBroker)
	runInParallel(t)
	requireSecureListeners(t)
	secure.Renewals(t, openSecure)
}

// requireSecureListeners skips the test if the broker has no TLS and SASL listeners.
func requireSecureListeners(t *testing.T) {
	t.Helper()
	if _, err := os.Stat(filepath.Join(os.Getenv("KAFKA_LAB"), "tls")); err != nil {
		t.Skip("the broker was started without KAFKA_SECURITY=1")
	}
}

// listener returns the addresses of the brokers' listeners of one kind.
func listener(t *testing.T, kind secure.Kind) []string {
	return strings.Split(strings.TrimSpace(kafkaScript(t, "addrs", string(kind))), ",")
}

// allow grants the limited user an operation on some resources.
func (s *fixture) allow(op sarama.AclOperation, kind sarama.AclResourceType, names ...string) {
	s.t.Helper()
	acl := &sarama.Acl{Principal: "User:" + secure.Limited, Host: "*", Operation: op, PermissionType: sarama.AclPermissionAllow}
	for _, name := range names {
		resource := sarama.Resource{ResourceType: kind, ResourceName: name, ResourcePatternType: sarama.AclPatternLiteral}
		require.NoError(s.t, s.admin.CreateACLs([]*sarama.ResourceAcls{{Resource: resource, Acls: []*sarama.Acl{acl}}}))
	}
}

// revoke deletes all of the limited user's ACLs on a topic.
func (s *fixture) revoke(topic string) {
	s.t.Helper()
	deleted, err := s.admin.DeleteACL(sarama.AclFilter{
		ResourceType: sarama.AclResourceTopic, ResourceName: &topic, ResourcePatternTypeFilter: sarama.AclPatternLiteral,
		Principal: new("User:" + secure.Limited), Operation: sarama.AclOperationAny, PermissionType: sarama.AclPermissionAllow,
	}, false)
	require.NoError(s.t, err)
	require.NotEmpty(s.t, deleted)
}

func openSecure(t *testing.T, kind secure.Kind) *secure.Brokers {
	dir := filepath.Join(os.Getenv("KAFKA_LAB"), "tls")
	a, err := testutil.LoadAuthority(dir)
	require.NoError(t, err)
	b := &secure.Brokers{
		Addrs:      listener(t, kind),
		AdminAddrs: realBrokers(), Admin: sarama.NewConfig(), Authority: a, Session: 3 * time.Second, Renewable: 30 * time.Second, TTL: 3 * time.Second, Tokens: true,
	}
	b.Admin.Version = sarama.V3_6_0_0
	serve := func(c tls.Certificate) { serveCertificate(t, b, dir, kind, c) }
	b.Serve = func(c tls.Certificate) {
		t.Cleanup(func() { // restores a valid certificate for later tests
			usual, err := a.Issue("broker", time.Now().Add(time.Hour))
			require.NoError(t, err)
			serve(usual)
		})
		serve(c)
	}
	return b
}

// serveCertificate replaces the certificate of one listener of the running broker.
func serveCertificate(t *testing.T, b *secure.Brokers, dir string, kind secure.Kind, c tls.Certificate) {
	t.Helper()
	f, err := os.CreateTemp(dir, string(kind)+"-*.pem")
	require.NoError(t, err)
	require.NoError(t, f.Close())
	require.NoError(t, testutil.SaveCertificate(f.Name(), c))
	admin, err := sarama.NewClusterAdmin(b.AdminAddrs, b.Admin)
	require.NoError(t, err)
	defer admin.Close()
	name := f.Name()
	require.NoError(t, admin.IncrementalAlterConfig(sarama.BrokerResource, "1", map[string]sarama.IncrementalAlterConfigsEntry{
		"listener.name." + string(kind) + ".ssl.keystore.location": {Operation: sarama.IncrementalAlterConfigsOperationSet, Value: &name},
	}, false))
	shown := func() bool {
		conn, err := tls.Dial("tcp", b.Addrs[0], &tls.Config{InsecureSkipVerify: true})
		if err != nil {
			return false
		}
		defer conn.Close()
		return bytes.Equal(conn.ConnectionState().PeerCertificates[0].Raw, c.Certificate[0])
	}
	// The listener's two network threads accept in turn, and switch certificates one after the other.
	require.Eventually(t, func() bool {
		for range 4 {
			if !shown() {
				return false
			}
		}
		return true
	}, patience, 50*time.Millisecond, "the broker should serve the new certificate")
}
