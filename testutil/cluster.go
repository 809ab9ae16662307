package testutil

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
)

// ErrClosed is returned by methods of [Cluster] that are called after Close.
var ErrClosed = errors.New("testutil: the cluster is closed")

// Cluster is an embedded Kafka cluster. Create one with [NewCluster] or [Start]. It is safe for
// concurrent use.
type Cluster struct {
	k         *kfake.Cluster
	faults    *Faults
	set       settings
	tls       *tls.Config        // the client's configuration; nil without TLS
	versions  *kversion.Versions // nil if the request versions are not limited
	authority *Authority
	own       user // the user that this package's own requests log in as
	closed    atomic.Bool
	inFlight  atomic.Int32 // this package's own requests that await a response
	fixer     kfakeFixer

	mu    sync.Mutex
	addrs []string                 // by node ID; a stopped broker keeps its address
	idle  map[string][]*brokerConn // this package's own idle connections, by address
}

// NewCluster starts an embedded cluster and closes it when the test ends. The cluster has one
// broker unless [WithBrokers] sets another number. NewCluster fails the test if the cluster cannot
// start.
//
// The package documentation has an example, and lists the differences from Apache Kafka.
func NewCluster(t testing.TB, opts ...Option) *Cluster {
	t.Helper()
	if n := memnet.Of(t); n != nil { // only Marshal's own tests have such an in-memory network
		opts = append([]Option{func(s *settings) { s.network = n }}, opts...)
	}
	c, err := Start(opts...)
	if err != nil {
		t.Fatalf("start the embedded cluster: %v", err)
	}
	t.Cleanup(c.Close)
	return c
}

// Start starts an embedded cluster outside a test. The caller must call [Cluster.Close].
func Start(opts ...Option) (*Cluster, error) {
	c := &Cluster{set: settings{brokers: 1}, idle: make(map[string][]*brokerConn)}
	for _, o := range opts {
		o(&c.set)
	}
	base, ports := net.Listen, c.set.ports
	if c.set.network != nil {
		base = c.set.network.Listen
	}
	if _, needsPorts := c.set.network.(*kfake.VirtualNetwork); needsPorts {
		for i := len(ports); i < c.set.brokers; i++ {
			ports = append(ports, 9092+i)
		}
	}
	if len(ports) > 0 && len(ports) != c.set.brokers {
		return nil, fmt.Errorf("%d ports for %d brokers", len(ports), c.set.brokers)
	}
	var server *tls.Config
	if c.set.tls {
		var err error
		if server, err = c.setUpTLS(); err != nil {
			return nil, err
		}
	}
	c.faults = newFaults(base, server)

	ko := []kfake.Opt{kfake.NumBrokers(c.set.brokers), kfake.ListenFn(c.faults.listen)}
	if len(ports) > 0 {
		ko = append(ko, kfake.Ports(ports...))
	}
	if c.set.version != "" {
		if c.versions = kversion.FromString(c.set.version); c.versions == nil {
			return nil, fmt.Errorf("unknown Kafka version %q", c.set.version)
		}
		ko = append(ko, kfake.MaxVersions(c.versions))
	}
	if c.set.dataDir != "" {
		ko = append(ko, kfake.DataDir(c.set.dataDir))
	}
	if len(c.set.users) > 0 {
		c.own = user{sarama.SASLTypePlaintext, ownClientID, rand.Text()}
		ko = append(ko, kfake.EnableSASL())
		for _, u := range append(c.set.users, c.own) {
			ko = append(ko, kfake.Superuser(u.mechanism, u.name, u.password))
		}
	}
	for _, s := range c.set.topics {
		ko = append(ko, kfake.SeedTopics(s.partitions, s.name))
	}
	k, err := kfake.NewCluster(append(ko, c.set.kfake...)...)
	if err != nil {
		return nil, fmt.Errorf("start kfake: %w", err)
	}
	c.k = k
	c.addrs = k.ListenAddrs()
	c.fixer.install(k)
	return c, nil
}

// setUpTLS creates the TLS configurations of the clients and the brokers, and returns the latter.
func (c *Cluster) setUpTLS() (server *tls.Config, err error) {
	if c.authority, err = NewAuthority(); err != nil {
		return nil, err
	}
	end := time.Now().Add(day / 2)
	broker, err := c.authority.Issue("broker", end)
	if err != nil {
		return nil, err
	}
	client, err := c.authority.Issue("client", end)
	if err != nil {
		return nil, err
	}
	c.tls = &tls.Config{RootCAs: c.authority.Pool(), ServerName: "localhost", Certificates: []tls.Certificate{client}}
	server = &tls.Config{Certificates: []tls.Certificate{broker}, ClientCAs: c.authority.Pool()}
	for _, change := range c.set.changeTLS {
		change(server, c.authority)
	}
	return server, nil
}

// Close stops the cluster and closes its connections. Later calls do nothing.
func (c *Cluster) Close() {
	c.mustBeReal()
	if c.closed.Swap(true) {
		return
	}
	c.mu.Lock()
	for _, ws := range c.idle {
		for _, w := range ws {
			w.conn.Close()
		}
	}
	clear(c.idle)
	c.mu.Unlock()
	if c.set.dataDir != "" {
		c.refuseWrites()
	}
	c.k.Close()
	c.faults.closeAll()
}

// refuseWrites keeps kfake from appending to its files after its Close has returned. kfake can shut
// down while a request is in a control function, and then still carries that request out. That would
// corrupt the batch positions of a new cluster that has opened the same directory. kfake checks faults
// after the control functions, so refuseWrites adds faults that stop such a request.
func (c *Cluster) refuseWrites() {
	c.k.Fault(
		kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.NotLeaderForPartition, Count: -1},
		kfake.Fault{
			Keys: []kmsg.Key{kmsg.OffsetCommit, kmsg.TxnOffsetCommit, kmsg.InitProducerID, kmsg.EndTxn},
			Err:  kerr.CoordinatorNotAvailable, Count: -1,
		},
	)
}

// Addrs returns the brokers' addresses as host:port, ordered by node ID.
func (c *Cluster) Addrs() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return append([]string(nil), c.addrs...)
}

// Faults returns the cluster's network fault injector.
func (c *Cluster) Faults() *Faults { return c.faults }

// Kfake returns the underlying kfake cluster, which can move leaders, intercept requests and
// describe groups. Its methods block forever after Close.
func (c *Cluster) Kfake() *kfake.Cluster { return c.k }

// ClientTLS returns a TLS configuration for a client. It trusts the brokers and includes a client
// certificate. ClientTLS returns nil if the cluster was started without [WithTLS].
func (c *Cluster) ClientTLS() *tls.Config {
	if c.tls == nil {
		return nil
	}
	return c.tls.Clone()
}

// Authority returns the certificate authority that signed the brokers' certificate. It returns nil
// if the cluster was started without [WithTLS].
func (c *Cluster) Authority() *Authority { return c.authority }

// DialContext connects to a broker over TCP, or over the in-memory network of [WithNetwork]. It
// does not start TLS.
func (c *Cluster) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	if c.set.network != nil {
		return c.set.network.DialContext(ctx, network, addr)
	}
	var d net.Dialer
	return d.DialContext(ctx, network, addr)
}

// dialer lets sarama dial on the in-memory network.
type dialer struct{ c *Cluster }

func (d dialer) Dial(network, addr string) (net.Conn, error) {
	return d.c.DialContext(context.Background(), network, addr)
}

// Config returns a sarama configuration for a client of this cluster. The configuration uses TLS,
// the first SASL PLAIN user and the in-memory network, if the cluster has them. To authenticate
// with SCRAM, the caller must add those settings. Its MetricRegistry has no meters, because they
// would start a goroutine that never ends.
func (c *Cluster) Config(clientID string) *sarama.Config {
	cfg := sarama.NewConfig()
	cfg.ClientID, cfg.MetricRegistry = clientID, kafka.NewMetricRegistry()
	if c.tls != nil {
		cfg.Net.TLS.Enable, cfg.Net.TLS.Config = true, c.ClientTLS()
	}
	for _, u := range c.set.users {
		if u.mechanism == sarama.SASLTypePlaintext {
			cfg.Net.SASL.Enable, cfg.Net.SASL.User, cfg.Net.SASL.Password = true, u.name, u.password
			break
		}
	}
	if c.set.network != nil {
		cfg.Net.Proxy.Enable, cfg.Net.Proxy.Dialer = true, dialer{c}
	}
	return cfg
}

// StopBroker closes a broker's port and connections, and moves its partitions to the other brokers.
// The last running broker cannot be stopped; use a [Cut] fault instead.
func (c *Cluster) StopBroker(node int32) error {
	c.mustBeReal()
	if c.closed.Load() {
		return ErrClosed
	}
	if err := c.k.RemoveNode(node); err != nil {
		return fmt.Errorf("stop broker %d: %w", node, err)
	}
	c.faults.closeNode(node)
	return nil
}

// StartBroker restarts a stopped broker on the same port.
func (c *Cluster) StartBroker(node int32) error {
	if c.closed.Load() {
		return ErrClosed
	}
	addrs := c.Addrs()
	if int(node) >= len(addrs) {
		return fmt.Errorf("start broker %d: no such broker", node)
	}
	_, p, err := net.SplitHostPort(addrs[node])
	if err != nil {
		return fmt.Errorf("start broker %d: %w", node, err)
	}
	port, err := strconv.Atoi(p)
	if err != nil {
		return fmt.Errorf("start broker %d: %w", node, err)
	}
	c.faults.setNextNode(node)
	if _, _, err = c.k.AddNode(node, port); err != nil {
		return fmt.Errorf("start broker %d: %w", node, err)
	}
	return nil
}
