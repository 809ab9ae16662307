package test

import (
	"context"
	"go/ast"
	"go/types"
	"log"
	"os"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/internal/testenv"
	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
	"github.com/kafka-marshal/marshal/testutil"
	"github.com/kafka-marshal/marshal/testutil/workers"
)

const unitAdvice = "30 * time.Second"

// eachDuration calls try in a simulated subtest for each time.Duration field of options, with that
// field set to 30 (nanoseconds).
func eachDuration[T any](t *testing.T, options T, try func(t *testing.T, field string, options T)) {
	var visit func(v reflect.Value)
	visit = func(v reflect.Value) {
		for field, value := range v.Fields() {
			switch {
			case !field.IsExported():
			case field.Type.Kind() == reflect.Struct:
				visit(value)
			case field.Type == reflect.TypeFor[time.Duration]():
				before := value.Int()
				value.SetInt(30)
				simulateSubtest(t, reflect.TypeFor[T]().Name()+"."+field.Name, func(t *testing.T) { try(t, field.Name+" is 30ns", options) })
				value.SetInt(before)
			}
		}
	}
	visit(reflect.ValueOf(&options).Elem())
}

func TestDurationWithoutAUnitIsWarnedAboutOrRejected(t *testing.T) {
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	consumer := func(t *testing.T) (*marshal.Consumer, *testenv.Logs) {
		b := newEnv(t, "t")
		log, seen := testenv.CaptureLogs(t)
		m, err := marshal.NewMarshaler("a", t.Name(), b.Addrs(), b.network(), marshal.WithLogger(log))
		require.NoError(t, err)
		t.Cleanup(m.Terminate)
		return b.consumer(m, marshal.ConsumerOptions{}, "t"), seen
	}
	warned := func(t *testing.T, seen *testenv.Logs, field string) {
		assert.True(t, seen.WaitFor("warning", field+"; a time.Duration counts nanoseconds, so write the unit, as in "+unitAdvice), seen.Lines())
		assert.Equal(t, 1, seen.Count("warning", unitAdvice))
	}
	refused := func(t *testing.T, err error, field string) { assert.Regexp(t, field+`.*30 \* time.Second`, err) }

	eachDuration(t, marshal.RunOptions{}, func(t *testing.T, field string, o marshal.RunOptions) {
		c, seen := consumer(t)
		assert.NoError(t, c.Run(ended, func(context.Context, *marshal.Message) error { return nil }, o))
		warned(t, seen, "RunOptions."+field)
	})
	eachDuration(t, marshal.BatchOptions{}, func(t *testing.T, field string, o marshal.BatchOptions) {
		c, seen := consumer(t)
		assert.NoError(t, c.RunBatch(ended, func(context.Context, []*marshal.Message) error { return nil }, o, marshal.RunOptions{}))
		warned(t, seen, "BatchOptions."+field)
	})
	dial := func(t *testing.T, option marshal.Option) (*testenv.Logs, error) {
		b := newEnv(t)
		log, seen := testenv.CaptureLogs(t)
		c, err := marshal.DialContext(ended, "a", b.Addrs(), b.network(), marshal.WithLogger(log), option)
		if err == nil {
			c.Terminate()
		}
		return seen, err
	}
	eachDuration(t, sarama.Config{}, func(t *testing.T, field string, c sarama.Config) {
		if reflect.ValueOf(c.Net).IsZero() {
			return // Marshal uses no other duration of sarama's
		}
		seen, _ := dial(t, marshal.WithSaramaConfig(memnet.Configure(t, &c))) // the warning precedes the connection
		warned(t, seen, "Net."+field)
	})
	simulateSubtest(t, "WithLease", func(t *testing.T) {
		seen, _ := dial(t, marshal.WithLease(0, 30))
		warned(t, seen, "WithLease is 30ns")
		for _, d := range []time.Duration{0, time.Microsecond} {
			seen, _ := dial(t, marshal.WithLease(0, d))
			assert.Zero(t, seen.Count("warning", "nanoseconds"), d)
		}
	})

	// These options have a minimum, so such values are rejected.
	simulateSubtest(t, "lease", func(t *testing.T) {
		_, err := dial(t, marshal.WithLease(30, 0))
		refused(t, err, "a lease of 30ns")
	})
	eachDuration(t, marshal.ConsumerOptions{}, func(t *testing.T, field string, o marshal.ConsumerOptions) { refused(t, o.Validate(), field) })
	eachDuration(t, marshal.ReaderConfig{}, func(t *testing.T, field string, c marshal.ReaderConfig) { refused(t, c.Validate(), field) })
}

func TestTestutilWarnsAboutADurationWithoutAUnit(t *testing.T) {
	var seen strings.Builder
	defer log.SetOutput(log.Writer())
	log.SetOutput(&seen)
	eachDuration(t, testutil.Fault{}, func(t *testing.T, field string, f testutil.Fault) {
		new(testutil.Faults).Add(f)
		assert.Contains(t, seen.String(), "Fault."+field)
	})
	eachDuration(t, testutil.Evidence{}, func(t *testing.T, field string, e testutil.Evidence) {
		testutil.Judge(e)
		assert.Contains(t, seen.String(), "Evidence."+field)
	})
	eachDuration(t, workers.Worker{Process: "w"}, func(t *testing.T, field string, w workers.Worker) {
		w.Dir = t.TempDir()
		_, err := workers.Open(w)
		require.Error(t, err, "Open must fail, because the worker has no brokers")
		log, err := os.ReadFile(workers.LogFile(w.Dir, w.Process))
		require.NoError(t, err)
		assert.Contains(t, string(log), field)
	})
}

func TestEveryDurationOptionIsTestedWithoutAUnit(t *testing.T) {
	tried := []string{"marshal.BatchOptions", "marshal.ConsumerOptions", "marshal.ReaderConfig", "marshal.RunOptions", "marshal.WithLease"}
	options := regexp.MustCompile(`^[A-Z]\w*(Options|Filter|Query)$|^([A-Z]\w*)?Config$`)
	var found []string
	for _, file := range publicFiles(t) {
		for node := range ast.Preorder(file) {
			var name string
			var fields *ast.FieldList
			switch n := node.(type) {
			case *ast.FuncDecl:
				if strings.HasPrefix(n.Name.Name, "With") {
					name, fields = n.Name.Name, n.Type.Params
				}
			case *ast.TypeSpec:
				if s, ok := n.Type.(*ast.StructType); ok && options.MatchString(n.Name.Name) {
					name, fields = n.Name.Name, s.Fields
				}
			}
			for i := 0; fields != nil && i < len(fields.List); i++ {
				if types.ExprString(fields.List[i].Type) == "time.Duration" {
					found = append(found, file.Name.Name+"."+name)
				}
			}
		}
	}
	assert.Contains(t, found, "marshal.WithLease")
	assert.Subset(t, tried, found, "pass the new option to problems.WarnOfTinyDurations, and test that above")
}
