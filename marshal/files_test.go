package main

import (
	"encoding/json"
	"net/http"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/testenv"
)

func TestTyposInTheConfigFileAreShownOnceWhenTheConnectionFails(t *testing.T) {
	simulate(t, func(t *testing.T) {
		t.Setenv("MARSHAL_BROKERS", "")
		config := tempFile(t, "bootstrap.servers="+testenv.RefusingAddr(t)+" # staging cluster", "security.protocol=SASL_PLAINTEXT",
			"sasl.mechanism=PLAIN", "sasl.username=u", `sasl.password="hunter2"`, "auto.offset.reset=latest")
		for _, command := range []string{"groups", "groups -v", "state", "verify", "forward -o json -group g -topic t -url http://127.0.0.1:1"} {
			code, _, errs := runCommand(t, append(strings.Fields(command), "-config", config, "-timeout", "20ms")...)
			assert.Equal(t, 3, code, errs)
			assert.Equal(t, 1, strings.Count(errs, "line 1: bootstrap.servers: ignoring the comment"), errs)
			assert.Equal(t, 1, strings.Count(errs, "line 5: sasl.password: the value is in quotes"), errs)
			assert.NotRegexp(t, "hunter2|staging", errs)
			if !strings.Contains(command, " -") {
				assert.NotContains(t, errs, "auto.offset.reset")
			}
			for line := range strings.Lines(errs) {
				if strings.Contains(command, "json") && strings.Contains(line, "properties file") {
					assert.True(t, json.Valid([]byte(line)), line)
				}
			}
		}
	})
}

func TestForwardWarnsAboutHeaderFileAtStartAndOnChange(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f, path := newFleet(t), tempFile(t, "Authorization: Bearer ${HUNTER2}")
		w := f.forward(func(http.ResponseWriter, *http.Request) {}, "-header-file", path)
		f.waitFor("the first warning", func() bool { return strings.Contains(w.log(), "-header-file: line 1: the value has a variable") })
		require.NoError(t, os.WriteFile(path, []byte("# rotated\nAuthorization: 'Bearer hunter2'"), 0o600))
		f.waitFor("the second warning", func() bool { return strings.Contains(w.log(), "-header-file: line 2: the value is in quotes") })
		assert.NotContains(t, strings.ToLower(w.log()), "hunter2")
	})
}
