package snippets

import (
	"context"
	"os"
	"regexp"
	"testing"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/testutil"
)

// documentedACLs returns what the commands in docs/security.md grant to a worker.
func documentedACLs(t *testing.T) (acls []kfake.ACL) {
	page, err := os.ReadFile("../../docs/security.md")
	require.NoError(t, err)
	for _, command := range regexp.MustCompile(`(?m)^allow (.*) --(topic|group) (\S+)$`).FindAllStringSubmatch(string(page), -1) {
		resource, err := kmsg.ParseACLResourceType(command[2])
		require.NoError(t, err)
		for _, flag := range regexp.MustCompile(`--operation (\w+)`).FindAllStringSubmatch(command[1], -1) {
			operation, err := kmsg.ParseACLOperation(flag[1])
			require.NoError(t, err)
			acls = append(acls, kfake.ACL{Resource: resource, Name: command[3], Pattern: kmsg.ACLResourcePatternTypeLiteral, Operation: operation, Allow: true})
		}
	}
	return acls
}

func TestTheDocumentedACLsLetAWorkerRefuseACompactedCoordinationTopic(t *testing.T) {
	for _, policy := range []string{"delete", "compact"} {
		memnet.SimulateSubtest(t, policy, func(t *testing.T) {
			broker := newBroker(t, testutil.WithUser("PLAIN", "admin", "secret"),
				testutil.WithKfake(kfake.EnableACLs(), kfake.User("PLAIN", "worker", "secret", documentedACLs(t)...)))
			require.NoError(t, broker.CreateTopic("__marshal-payments", 32, map[string]string{"cleanup.policy": policy}))
			config := broker.Config("a")
			config.Net.SASL.Mechanism, config.Net.SASL.User = sarama.SASLTypePlaintext, "worker"

			m, err := marshal.NewMarshaler("a", "billing", broker.Addrs(),
				marshal.WithSaramaConfig(config), marshal.WithTopic("__marshal-payments"), marshal.WithLogger(testutil.Logger(t)))
			if err == nil {
				defer m.Terminate()
			}
			if policy == "compact" {
				assert.ErrorContains(t, err, "cleanup.policy")
				return
			}
			require.NoError(t, err)
			checkNoOrderIsLost(t, broker, func(ctx context.Context, handle marshal.Handler) error { return runOrders(ctx, m, handle) })
		})
	}
}
