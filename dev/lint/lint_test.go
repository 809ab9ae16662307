package lint

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestModuleFollowsTheLintRules(t *testing.T) {
	violations, err := Check("../..")
	require.NoError(t, err)
	for _, b := range violations {
		t.Error(b)
	}
}

// TestEachLintRuleReportsOnlyViolations checks each rule against violations, and against similar code
// that is allowed.
func TestEachLintRuleReportsOnlyViolations(t *testing.T) {
	const (
		lease  = "internal/protocol/lease/x.go"
		kafka  = "internal/kafka/x.go"
		root   = "x.go"
		inTest = "x_test.go"
	)
	for _, c := range []struct {
		rule, file, source string
		wantText           string // "" if the code is allowed
	}{
		{"imports", lease, `import _ "` + Module + `/internal/protocol/wire"`, "internal/protocol/lease imports internal/protocol/wire"},
		{"imports", lease, `import _ "` + Module + `/internal/run/keyqueue"`, "imports internal/run/keyqueue"},
		{"imports", "internal/run/x.go", `import _ "` + Module + `/internal/admin/control"`, "imports internal/admin/control"},
		{"imports", "internal/run/x_test.go", `import _ "` + Module + `/internal/admin/control"`, "imports internal/admin/control"},
		{"imports", "internal/admin/control/x.go", `import _ "` + Module + `/internal/run/deadletter"`, ""},
		{"imports", "internal/clock/x.go", `import _ "` + Module + `/internal/protocol/member"`, "imports internal/protocol/member"},
		{"imports", lease, `import _ "` + Module + `/internal/kafka"`, "imports internal/kafka"},
		{"imports", lease, `import _ "` + Module + `/internal/protocol/rule"`, ""},
		{"imports", "internal/protocol/member/x.go", `import _ "` + Module + `/internal/protocol/lease"`, ""},
		{"imports", "internal/protocol/member/x.go", `import _ "` + Module + `/internal/clock"`, "imports internal/clock"},
		{"imports", "internal/protocol/lease/x_test.go", `import _ "` + Module + `/internal/window"`, ""},
		{"imports", "internal/protocol/lease/x_test.go", `import _ "` + Module + `/testutil"`, "imports testutil"},
		{"imports", "internal/kafka/x_test.go", `import _ "` + Module + `/testutil"`, ""},
		{"imports", kafka, `import _ "` + Module + `/testutil"`, "imports testutil"},
		{"imports", kafka, `import _ "` + Module + `"`, "internal/kafka imports the root"},
		{"imports", root, `import _ "` + Module + `/internal/kafka"`, ""},
		{"imports", root, `import _ "` + Module + `/testutil"`, "the root imports testutil"},
		{"imports", root, `import _ "` + Module + `/dev/sim"`, "imports dev/sim"},
		{"imports", "testutil/x.go", `import _ "` + Module + `/marshal"`, "imports marshal"},
		{"imports", "marshal/x.go", `import _ "` + Module + `/testutil"`, ""},
		{"imports", "internal/consume/fetch/x.go", `import _ "` + Module + `/internal/problems"`, ""},
		{"imports", "internal/consume/fetch/x.go", `import _ "` + Module + `/internal/run"`, "imports internal/run"},
		{"imports", "internal/consume/fetch/x_test.go", `import _ "` + Module + `"`, "imports the root"},
		{"imports", "internal/other/x.go", ``, "has no layer"},
		{"imports", root, `import . "strings"`, "dot import"},

		{"sarama", root, `import "github.com/IBM/sarama"; var _ = sarama.NewClient`, "sarama.NewClient outside"},
		{"sarama", "marshal/x.go", `import k "github.com/IBM/sarama"; var _ = k.NewSyncProducer`, "sarama.NewSyncProducer outside"},
		{"sarama", root, `import "github.com/IBM/sarama"; var _ = sarama.NewConfig`, ""},
		{"sarama", root, `import "github.com/IBM/sarama"; type T struct{ sarama.ConsumerMessage }`, ""},
		{"sarama", kafka, `import "github.com/IBM/sarama"; var _ = sarama.NewBroker`, ""},
		{"sarama", inTest, `import "github.com/IBM/sarama"; var _ = sarama.NewClient`, ""},
		{"sarama", "internal/kafka/records/x.go", `import "github.com/IBM/sarama"; var _ sarama.ConsumerMessage`, ""},
		{"sarama", "internal/kafka/records/x.go", `import "github.com/IBM/sarama"; var _ sarama.Config`, "sarama.Config in the pure layer"},

		{"checkers", root, `import _ "` + porcupine + `"`, "outside of testutil"},
		{"checkers", "testutil/workers/x.go", `import _ "` + porcupine + `"`, "outside of testutil"},
		{"checkers", "testutil/x.go", `import _ "` + porcupine + `"`, ""},

		{"pure", lease, `import "time"; var _ = time.Now`, "time.Now"},
		{"pure", lease, `import clock "time"; var _ = clock.Since`, "time.Since"},
		{"pure", lease, `import "time"; var _ = time.NewTimer`, "time.NewTimer"},
		{"pure", lease, `import "time"; const d time.Duration = time.Second`, ""},
		{"pure", lease, `type clock struct{}; func (clock) Now() {}; func f(time clock) { time.Now() }`, ""},
		{"pure", lease, `var c chan int`, "channel"},
		{"pure", lease, `func f() { select {} }`, "select"},
		{"pure", lease, `func f() { c <- 1 }`, "sends"},
		{"pure", lease, `func f() { <-c }`, "receives"},
		{"pure", lease, `func f() { wg.Go(f) }`, "starts a goroutine"},
		{"pure", lease, `import _ "context"`, "imports context"},
		{"pure", lease, `import _ "os"`, "imports os"},
		{"pure", lease, `import _ "net/http"`, "imports net/http"},
		{"pure", lease, `import _ "log/slog"`, "imports log/slog"},
		{"pure", lease, `import _ "sync"`, "imports sync"},
		{"pure", lease, `import _ "sync/atomic"`, "imports sync/atomic"},
		{"pure", lease, `import _ "crypto/rand"`, "imports crypto/rand"},
		{"pure", lease, `import _ "github.com/sirupsen/logrus"`, "imports github.com/sirupsen/logrus"},
		{"pure", lease, `import "math/rand/v2"; var _ = rand.IntN`, "global random source: IntN"},
		{"pure", lease, `import "math/rand"; var _ = rand.Intn`, "global random source: Intn"},
		{"pure", lease, `import "math/rand/v2"; var _ = rand.New(rand.NewPCG(1, 2))`, ""},
		{"pure", lease, `import _ "io"`, ""},
		{"pure", "internal/protocol/lease/x_test.go", `import _ "os"; var c chan int`, ""},
		{"pure", kafka, `import _ "context"; var c chan int`, ""},

		{"edge", kafka, `import _ "github.com/sirupsen/logrus"`, "imports github.com/sirupsen/logrus"},
		{"edge", root, `import _ "github.com/sirupsen/logrus"`, ""},

		{"global state", root, `import "github.com/IBM/sarama"; func f() { sarama.Logger = nil }`, "sarama.Logger"},
		{"global state", inTest, `import "github.com/rcrowley/go-metrics"; func f() { metrics.UseNilMetrics = true }`, "UseNilMetrics"},
		{"global state", inTest, `import "github.com/rcrowley/go-metrics"; func TestMain() { metrics.UseNilMetrics = true }`, ""},
		{"global state", root, `import "github.com/rcrowley/go-metrics"; func TestMain() { metrics.UseNilMetrics = true }`, "UseNilMetrics"},
		{"global state", root, `import "github.com/sirupsen/logrus"; func f() { logrus.SetLevel(0) }`, "logrus.SetLevel"},
		{"global state", root, `import log "github.com/sirupsen/logrus"; func f() { log.Infof("x") }`, "logrus.Infof"},
		{"global state", root, `import "github.com/sirupsen/logrus"; func f() { logrus.StandardLogger().SetLevel(0) }`, "SetLevel changes"},
		{"global state", root, `import "github.com/sirupsen/logrus"; var l = logrus.New(); var d = logrus.StandardLogger()`, ""},
		{"global state", root, `import "log"; func f() { log.Println() }`, "log.Println"},

		{"hidden step", root, `func f() { if wake(); done {} }`, "a line of its own"},
		{"hidden step", root, `func f() { if n++; n > 1 {} }`, "a line of its own"},
		{"hidden step", root, `func f() { if c <- 1; done {} }`, "a line of its own"},
		{"hidden step", root, `func f() { if done {} else if delete(m, k); len(m) == 0 {} }`, "a line of its own"},
		{"hidden step", root, `func f() { switch wake(); {} }`, "a line of its own"},
		{"hidden step", root, `func f() { switch wake(); v.(type) {} }`, "a line of its own"},
		{"hidden step", root, `func f() { if err := g(); err != nil {} }`, ""},
		{"hidden step", root, `func f() { if n += 2; n > 1 {} }`, ""},
		{"hidden step", root, `func f() { if g() {} }`, ""},
		{"hidden step", inTest, `func f() { if wake(); done {} }`, ""},
	} {
		s, err := parse(c.file, "package x\n"+c.source)
		require.NoError(t, err, c.source)
		var found []string
		for _, b := range s.check(slices.Concat(styleRules, moduleRules)) {
			if b.Rule == c.rule {
				found = append(found, b.Text)
			}
		}
		if c.wantText == "" {
			assert.Empty(t, found, "%s: %s: %s", c.rule, c.file, c.source)
			continue
		}
		if assert.Len(t, found, 1, "%s: %s: %s", c.rule, c.file, c.source) {
			assert.Contains(t, found[0], c.wantText)
		}
	}
}

func TestOnlyTheStyleRulesApplyToNestedModules(t *testing.T) {
	dir := t.TempDir()
	nested := filepath.Join(dir, "nested")
	require.NoError(t, os.Mkdir(nested, 0o700))
	require.NoError(t, os.WriteFile(filepath.Join(nested, "go.mod"), []byte("module nested"), 0o600))
	const text = `package x; import . "strings"; func f() { if n++; n > 1 {} }`
	require.NoError(t, os.WriteFile(filepath.Join(nested, "x.go"), []byte(text), 0o600))
	violations, err := Check(dir)
	require.NoError(t, err)
	require.Len(t, violations, 1)
	assert.Equal(t, "hidden step", violations[0].Rule)
}

func TestLintFailsIfThereAreNoGoFiles(t *testing.T) {
	_, err := Check(t.TempDir())
	assert.ErrorContains(t, err, "no Go file")
}
