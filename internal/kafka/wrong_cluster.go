package kafka

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal/internal/clock"
)

// An address can also lead to another cluster, which would accept writes and commits without any
// error. So each new connection asks for the cluster ID before it is used, and is refused if that
// differs. The client moves to the new cluster only if the old one has really been replaced.

const (
	// clusterChangeDelay is how long the known addresses must report a new cluster ID, and none the
	// old one, before the client accepts it.
	clusterChangeDelay = 10 * time.Second
	// surveyInterval is the pause between two surveys of the known addresses.
	surveyInterval = 5 * time.Second
	// surveyTimeout is how long an address has to report its cluster ID.
	surveyTimeout = 4 * IOLimit
	// clusterProbation is how long after a change the client checks whether the seeds lead back.
	clusterProbation = 10 * time.Minute
)

// queryClusterID returns the cluster ID that the broker reports, or "" if it reports none.
func (n *conn) queryClusterID(ctx context.Context) (string, error) {
	req := kmsg.NewPtrMetadataRequest()
	req.Topics = []kmsg.MetadataRequestTopic{} // null would mean all
	resp, err := n.exchange(ctx, &request{msg: req, lo: 4, hi: 12}, n.readTimeout)
	if c, ok := errors.AsType[*ConnError](err); ok {
		return "", c.Err // the caller names the address
	}
	return clusterIDOf(resp), err
}

// clusterIDOf returns the cluster ID in a response, or "" if it has none.
func clusterIDOf(resp kmsg.Response) string {
	if r, ok := resp.(*kmsg.MetadataResponse); ok && r.ClusterID != nil {
		return *r.ClusterID
	}
	return ""
}

// verifyCluster returns an error unless a new connection leads to the client's cluster.
func (c *Client) verifyCluster(ctx context.Context, n *conn) error {
	if c.ClusterID() == "" { // this is the first connection, or the brokers report no ID
		return nil
	}
	id, err := n.queryClusterID(ctx)
	if err != nil {
		return err
	}
	return c.checkClusterID(n.addr, id)
}

// checkClusterID returns an error if addr has reported an ID that is not the client's, and then
// starts to find out whether the cluster was replaced. The first ID reported becomes the client's.
func (c *Client) checkClusterID(addr, id string) error {
	if id == "" {
		return nil
	}
	c.mu.Lock()
	if c.clusterID == "" {
		c.clusterID = id
	}
	own := c.clusterID
	c.mu.Unlock()
	if id == own {
		return nil
	}
	err := fmt.Errorf("the address leads to Kafka cluster %q instead of %q; check DNS and load balancers", id, own)
	c.loggerFor("another cluster at " + addr).Warn(fmt.Sprintf("not using %s: %v", addr, err))
	if c.surveying.CompareAndSwap(false, true) {
		c.background(func() {
			defer c.surveying.Store(false)
			c.watchForClusterChange(own)
		})
	}
	return err
}

// watchForClusterChange surveys the known addresses until one reports the old ID or none responds. If
// they report the same new ID for clusterChangeDelay, the client moves to that cluster.
func (c *Client) watchForClusterChange(old string) {
	var candidate string
	var since time.Time
	for {
		id := c.survey(c.knownAddresses(), old)
		if id != candidate {
			candidate, since = id, time.Now()
		}
		settled := id == old || id == ""
		if !settled && time.Since(since) >= clusterChangeDelay {
			if c.changeCluster(old, id, "no known address reports that one any more") {
				c.background(func() { c.watchForReturn(old, id) })
			}
			return
		}
		if !clock.Sleep(c.ctx, surveyInterval) || settled { // the pause also spaces out later surveys
			return
		}
	}
}

// watchForReturn undoes a change of cluster if the seeds lead to the old one again. The new cluster's
// own addresses keep working, so nothing else would reveal that the change was a passing fault.
func (c *Client) watchForReturn(old, current string) {
	for end := time.Now().Add(clusterProbation); time.Now().Before(end); {
		if !clock.Sleep(c.ctx, surveyInterval) || c.ClusterID() != current {
			return
		}
		if c.survey(c.seeds, current) == old {
			c.changeCluster(current, old, "the bootstrap addresses lead back to the earlier cluster")
			return
		}
	}
}

// knownAddresses returns the addresses of the seeds and then those of the brokers.
func (c *Client) knownAddresses() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	addrs := slices.Clone(c.seeds)
	for _, addr := range c.brokers {
		if !slices.Contains(addrs, addr) {
			addrs = append(addrs, addr)
		}
	}
	return addrs
}

// survey asks addrs for their cluster ID, on new connections and with staggered starts. It returns
// wanted as soon as one reports that. Otherwise it returns the ID of the first address that reported
// any, or "".
func (c *Client) survey(addrs []string, wanted string) string {
	ctx, cancel := context.WithCancel(c.ctx)
	defer cancel()
	ids := make([]string, len(addrs))
	var running sync.WaitGroup
	for i, addr := range addrs {
		running.Go(func() {
			if ids[i] = c.probeClusterID(ctx, addr); ids[i] == wanted {
				cancel()
			}
		})
		if !clock.Sleep(ctx, headStart) {
			break
		}
	}
	running.Wait()
	if slices.Contains(ids, wanted) {
		return wanted
	}
	return cmp.Or(ids...)
}

// probeClusterID returns the cluster ID that addr reports on a new connection, or "" after an error.
func (c *Client) probeClusterID(ctx context.Context, addr string) string {
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout+c.SlowestDial())
	defer cancel()
	o := c.newOpening(addr)
	o.anyCluster = true
	defer context.AfterFunc(ctx, o.cancel)()
	n, err := c.open(o)
	if err != nil {
		return ""
	}
	defer n.close()
	id, _ := n.queryClusterID(ctx)
	return id
}

// changeCluster moves the client from one cluster to another, unless it has already left the first.
// It stops all work on the old cluster before anything can be sent to the new one.
func (c *Client) changeCluster(from, to, why string) bool {
	old := c.stay.Load()
	if c.ClusterID() != from || !old.end() {
		return false
	}
	c.closeConnections()
	old.holds.Wait()

	notice := fmt.Sprintf("now using cluster %q instead of %q: %s", to, from, why)
	c.mu.Lock()
	onMove, warn := c.onMove, c.log.Warn
	c.mu.Unlock()
	if onMove != nil {
		onMove(notice)
	} else if warn != nil {
		warn(notice)
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.clusterID, c.controller, c.homeAddr, c.avoided = to, -1, "", ""
	c.responded = false // this cluster may be farther away
	clear(c.topics)
	clear(c.staleSince)
	clear(c.coordinators)
	clear(c.pools)
	clear(c.histories)
	c.stay.Store(newStay(c.ctx))
	close(old.replaced)
	return true
}
