package testutil

import (
	"context"
	"crypto/tls"
	"net"

	"github.com/twmb/franz-go/pkg/kfake"
)

// settings holds the values that the options set.
type settings struct {
	brokers   int
	version   string
	dataDir   string
	ports     []int
	tls       bool
	changeTLS []func(*tls.Config, *Authority)
	users     []user
	network   memoryNetwork // nil means TCP
	topics    []seed
	kfake     []kfake.Opt
}

// memoryNetwork connects brokers and clients without sockets.
type memoryNetwork interface {
	Listen(network, addr string) (net.Listener, error)
	DialContext(ctx context.Context, network, addr string) (net.Conn, error)
}

type user struct{ mechanism, name, password string }

type seed struct {
	name       string
	partitions int32
}

// Option configures a Cluster.
type Option func(*settings)

// WithBrokers sets the number of brokers. Defaults to 1.
func WithBrokers(n int) Option { return func(s *settings) { s.brokers = n } }

// WithKafkaVersion limits the brokers to the request versions of a Kafka release, such as "2.4".
// With a release before 2.8, clients see no topic IDs. To test a broker upgrade, close the cluster
// and start another with the same [WithDataDir] and [WithPorts]. Defaults to the newest versions
// that kfake supports.
func WithKafkaVersion(version string) Option { return func(s *settings) { s.version = version } }

// WithTopic creates a topic with default settings when the cluster starts. It has no effect if the
// directory of [WithDataDir] already holds the topic.
func WithTopic(name string, partitions int32) Option {
	return func(s *settings) { s.topics = append(s.topics, seed{name, partitions}) }
}

// WithDataDir stores records, topics and committed offsets in dir, so that a later cluster can load
// them. The directory is not locked, so only one cluster may use it at a time. By default, the
// cluster keeps its data in memory.
func WithDataDir(dir string) Option { return func(s *settings) { s.dataDir = dir } }

// WithPorts sets one port for each broker. Defaults to free ports.
func WithPorts(ports ...int) Option { return func(s *settings) { s.ports = ports } }

// WithTLS enables TLS with a generated certificate. The configurations from [Cluster.Config] and
// [Cluster.ClientTLS] trust that certificate, and include a client certificate from the same
// [Authority]. Each change function can edit the brokers' TLS configuration, for example to rotate
// their certificate or to require client certificates.
func WithTLS(change ...func(server *tls.Config, a *Authority)) Option {
	return func(s *settings) { s.tls, s.changeTLS = true, change }
}

// WithUser adds a SASL user and makes the brokers require authentication. The mechanism is PLAIN,
// SCRAM-SHA-256 or SCRAM-SHA-512.
func WithUser(mechanism, name, password string) Option {
	return func(s *settings) { s.users = append(s.users, user{mechanism, name, password}) }
}

// WithNetwork runs the cluster on an in-memory network, which works with testing/synctest. Clients
// must dial with Cluster.DialContext. Ports default to 9092 and up.
func WithNetwork(v *kfake.VirtualNetwork) Option {
	if v == nil {
		return func(s *settings) { s.network = nil }
	}
	return func(s *settings) { s.network = v }
}

// WithKfake passes options to kfake, such as ACLs, broker settings or API versions. Do not replace
// kfake's listener or TLS configuration, because fault injection depends on them.
func WithKfake(opts ...kfake.Opt) Option {
	return func(s *settings) { s.kfake = append(s.kfake, opts...) }
}
