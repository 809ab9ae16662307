package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestUnknownEnvironmentVariableSuggestsNearestName(t *testing.T) {
	flags := flagsOf(t, "forward").flagNames()
	warnings := func(entry string) []string {
		return unknownVariables([]string{"PATH=/bin", entry}, func(name string) string {
			value, _ := strings.CutPrefix(entry, name+"=")
			return value
		}, flags)
	}
	for name, nearest := range map[string]string{
		"MARSHAL_OUTPUT_TOPICS": "MARSHAL_OUTPUT_TOPIC", "MARSHAL_BROKER": "MARSHAL_BROKERS", "MARSHAL_BOOTSTRAP_SERVERS": "MARSHAL_BROKERS",
		"MARSHAL_DLQ_TOPIC": "MARSHAL_DEAD_LETTER_TOPIC", "MARSHAL_DEADLETTER_TOPIC": "MARSHAL_DEAD_LETTER_TOPIC", "MARSHAL_GROUP_ID": "MARSHAL_GROUP",
		"marshal_group": "MARSHAL_GROUP", "MARSHAL_GROUP ": "MARSHAL_GROUP", "MARSHAL_PORT": "MARSHAL_LISTEN", "MARSHAL_CLIENT_ID": "MARSHAL_ID",
		"MARSHAL_SERVICE_URL": "MARSHAL_URL", "MARSHAL_KAFKA_BROKERS": "MARSHAL_BROKERS", "MARSHAL_OUTPUT": "MARSHAL_OUTPUT_TOPIC",
	} {
		assert.Equal(t, []string{name + " sets no flag; did you mean " + nearest + "?"}, warnings(name+"=secret"))
	}
	for _, name := range []string{"MARSHAL_LOG_LEVEL", "MARSHAL_SASL_PASSWORD", "MARSHAL_"} {
		assert.Equal(t, []string{name + " sets no flag; marshal forward -h lists the flags"}, warnings(name+"=secret"))
	}
	for _, entry := range []string{
		"MARSHAL_GROUP=billing", "MARSHAL_TOPICS=", "MARSHALL=1",
		"MARSHAL_SERVICE_HOST=10.0.0.1", "MARSHAL_SERVICE_PORT=80", "MARSHAL_UI_SERVICE_PORT_HTTP_ALT=80", "MARSHAL_PORT=tcp://10.0.0.1:80",
		"MARSHAL_FORWARD_PORT_80_TCP=tcp://10.0.0.1:80", "MARSHAL_PORT_80_TCP_PROTO=tcp", "MARSHAL_PORT_53_UDP_PORT=53", "MARSHAL_PORT_80_TCP_ADDR=10.0.0.1",
	} {
		assert.Empty(t, warnings(entry), entry)
	}
}

func TestCommandsWarnAboutIgnoredEnvironmentVariables(t *testing.T) {
	t.Setenv("MARSHAL_BROKERS", "")
	t.Setenv("MARSHAL_BROKER", "localhost:1")
	t.Setenv("MARSHAL_LOG_TOPIC", "coordination")
	t.Setenv("MARSHAL_URL", "http://localhost")
	code, _, errs := runCommand(t, "groups")
	assert.Equal(t, 2, code)
	assert.Contains(t, errs, "MARSHAL_BROKER sets no flag; did you mean MARSHAL_BROKERS?")
	assert.Contains(t, errs, "only marshal forward reads MARSHAL_LOG_TOPIC; pass -log-topic")
	assert.NotContains(t, errs, "MARSHAL_URL")
}

func TestSuspiciousEnvironmentValuesGetWarnings(t *testing.T) {
	for _, c := range []struct{ name, text, value, says string }{
		{"output-topic", " # invoices", "", "MARSHAL_OUTPUT_TOPIC holds only a comment"},
		{"output-topic", `""`, "", ""},
		{"content-type", `multipart/mixed; boundary="a #b"`, `multipart/mixed; boundary="a #b"`, ""},
		{"group", "billing_$stage", "billing_$stage", "contains $stage"},
		{"group", `"billing`, `"billing`, "has quotes"},
		{"group", `\"billing\"`, `\"billing\"`, "has quotes"},
		{"url", "http://localhost:/in", "http://localhost:/in", "no port"},
		{"group", "$Default", "$Default", ""},
	} {
		value, warnings, err := readFlag(t, "forward", c.name, func(f *flagSet) error {
			return f.setFromVariable(c.name, variableOf(c.name), replaceWith(c.text))
		})
		assert.NoError(t, err, c.text)
		assert.Equal(t, c.value, value)
		assert.Contains(t, warnings, c.says)
		assert.Equal(t, c.says == "", warnings == "", warnings)
	}
}
