package main

import (
	"errors"
	"flag"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

// An effect is what a flag is expected to do with a mistyped value (see variants). No effect allows a
// value to be misread silently.
type effect int

const (
	same       effect = iota // read as the clean value, with no warning
	sameWarned               // read as the clean value, with a warning
	kept                     // kept exactly as typed, with no warning
	keptWarned               // kept as typed, with a warning
	refused                  // a usage error, either in parsing or when the command checks the value
	namedCause               // a warning that names the cause, whether or not an error follows
)

// variants lists the ways in which shells, env files, editors and documents alter a clean value.
var variants = []struct {
	name   string
	spell  func(clean string) string
	effect effect
	except map[kind]effect
	says   string // expected in the warning or the error
}{
	{name: "trailing space", spell: surroundWith("", " ")},
	{name: "leading tab", spell: surroundWith("\t", "")},
	{name: "line end", spell: surroundWith("", "\n")},
	{name: "Windows line end", spell: surroundWith("", "\r\n")},
	{name: "byte order mark", spell: surroundWith("\ufeff", "")},
	{name: "no-break space", spell: surroundWith("", "\u00a0")},
	{name: "zero-width space", spell: surroundWith("", "\u200b")},
	{name: "double quotes", spell: surroundWith(`"`, `"`), except: quoteExceptions, says: "quotes"},
	{name: "single quotes", spell: surroundWith("'", "'"), except: quoteExceptions, says: "quotes"},
	{name: "curly quotes", spell: surroundWith("“", "”"), except: quoteExceptions, says: "quotes"},
	{name: "comment", spell: surroundWith("", " # staging"), effect: sameWarned, says: "comment",
		except: map[kind]effect{nameKind: keptWarned, urlKind: refused}},
	{name: "capitals", spell: strings.ToUpper, effect: kept,
		except: map[kind]effect{switchKind: same, integerKind: same, rateKind: same, durationKind: same, choiceKind: same}},
	{name: "blank", spell: replaceWith(" "), effect: refused, says: "not set"},
	{name: "Kubernetes variable", spell: replaceWith("$(VALUE)"), effect: namedCause, says: "not expanded"},
	{name: "shell variable", spell: replaceWith("${VALUE}"), effect: namedCause, says: "not expanded"},
	{name: "cmd.exe variable", spell: replaceWith("%VALUE%"), effect: namedCause, says: "not expanded"},
}

var quoteExceptions = map[kind]effect{nameKind: keptWarned, urlKind: refused}

func surroundWith(before, after string) func(string) string {
	return func(clean string) string { return before + clean + after }
}

func replaceWith(text string) func(string) string { return func(string) string { return text } }

// flagsOf returns the flags of a command, before any is set.
func flagsOf(t *testing.T, command string) *flagSet {
	help, ok := errors.AsType[*helpRequest](commands[command](t.Context(), []string{"-h"}, io.Discard, io.Discard))
	require.True(t, ok, command)
	return help.flags
}

// readFlag sets one flag of a command by calling set, and returns the flag's value and all warnings.
func readFlag(t *testing.T, command, name string, set func(*flagSet) error) (value, warnings string, err error) {
	f := flagsOf(t, command)
	f.note = func(text string) { warnings += text + "\n" }
	err = set(f)
	value = f.Lookup(name).Value.String()
	if err == nil && f.kindOf(name) == urlKind {
		_, err = parseServiceURL(value)
		warnings += urlWarning(value)
	}
	return value, warnings, err
}

func TestEveryFlagHandlesStrayWhitespaceQuotesAndVariables(t *testing.T) {
	file := filepath.Join(t.TempDir(), "a file")
	require.NoError(t, os.WriteFile(file, nil, 0o600))
	samples := map[kind]string{
		switchKind: "true", integerKind: "12", rateKind: "2.5", durationKind: "1h30m0s", momentKind: "2026-01-31T08:00:00Z",
		choiceKind: "json", wordKind: "orders.v2", addressKind: "localhost:8080", listKind: "a:1,b:2", pathKind: file,
		nameKind: "billing eu", urlKind: "http://localhost/in?a=b", textKind: "no such customer",
	}
	for command := range commands {
		flagsOf(t, command).VisitAll(func(target *flag.Flag) {
			name := target.Name
			k := flagsOf(t, command).kindOf(name)
			require.Contains(t, samples, k, "%s -%s is missing from stringKinds", command, name)
			for _, v := range variants {
				text, want := v.spell(samples[k]), v.effect
				if e, ok := v.except[k]; ok {
					want = e
				} else if k == textKind {
					want = kept
				}
				ways := map[string]func(*flagSet) error{
					"-name=value": func(f *flagSet) error { return parse(f, []string{"-" + name + "=" + text}) },
				}
				if k != switchKind {
					ways["-name value"] = func(f *flagSet) error { return parse(f, []string{"-" + name, text}) }
				}
				if command == "forward" && v.name != "blank" { // a blank variable counts as not set
					ways["variable"] = func(f *flagSet) error { return f.setFromVariable(name, variableOf(name), replaceWith(text)) }
				}
				for way, set := range ways {
					value, warnings, err := readFlag(t, command, name, set)
					label := command + " -" + name + ", " + v.name + ", as " + way
					switch want {
					case refused:
						assert.ErrorContains(t, err, v.says, label)
						continue
					case same, sameWarned:
						assert.Equal(t, samples[k], value, label)
					case kept, keptWarned:
						assert.Equal(t, text, value, label)
					}
					if want != namedCause {
						assert.NoError(t, err, label)
					}
					if want == same || want == kept {
						assert.Empty(t, warnings, label)
					} else {
						assert.Contains(t, warnings, v.says, label)
					}
				}
			}
		})
	}
}

func TestEquivalentFlagSpellingsGiveTheSameValue(t *testing.T) {
	for _, c := range []struct {
		command, name, want string
		spellings           []string
	}{
		{"forward", "exactly-once", "true", []string{"=yes", "=Y", "=On", "=1", "=t", " yes", " TRUE", "\r"}},
		{"seek", "n", "false", []string{"=no", "=N", "=off", "=0", " no", " False"}},
		{"seek", "n", "true", []string{" no partition 1"}},
		{"forward", "rate", "100", []string{" 100/s", " 100/sec", " 100 / s", " 100 per second", " 6,000/min", " 100rps", " 100 msg/s", " 500/5s", " 50/.5s", " 1e2"}},
		{"forward", "rate", "0.5", []string{" 30/m", " 1800/h", " .5"}},
		{"forward", "topic", "a,b", []string{" a -topic b", " a,b -topic a", " a, b", " a;b", " a\nb", ` ["a","b"]`}},
		{"dev", "topic", "a:3,b", []string{" a:3 -topic b"}},
		{"state", "brokers", "a:1,b:2", []string{" a:1;b:2", " a:1 --bootstrap-server b:2", " a:1, b:2"}},
		{"ui", "listen", "localhost:8080", []string{" http://localhost:8080/"}},
	} {
		for _, spelling := range c.spellings {
			value, warnings, err := readFlag(t, c.command, c.name, func(f *flagSet) error {
				return parse(f, strings.Split("-"+c.name+spelling, " "))
			})
			assert.NoError(t, err, "-%s%s", c.name, spelling)
			assert.Equal(t, c.want, value, "-%s%s", c.name, spelling)
			assert.Empty(t, warnings)
		}
	}
}

func TestUsageErrorsNameTheCauseAndHideSecrets(t *testing.T) {
	t.Setenv("MARSHAL_BROKERS", "localhost:1")
	const forward = "forward|-group|g|-topic|t|"
	const complete, discard = forward + "-url|http://localhost|", "discard|-group|g|"
	for args, says := range map[string]string{
		forward + "-url|localhost:8080/secret":               "no scheme",
		forward + "-url|//localhost/secret":                  "no scheme",
		forward + `-url|"http://localhost/secret"`:           "in quotes",
		forward + "-url|http://localhost/?secret=a b":        "a space",
		forward + "-url|http://local host/secret":            "a space",
		forward + "-url|ftp://localhost/secret":              "another scheme",
		forward + "-url|http:///secret":                      "no host",
		forward + "-url|http://a:${secret}@localhost":        "not expanded",
		complete + "-url|http://a:secret@localhost":          "given twice",
		complete + "-rate|0,5":                               "decimal point",
		complete + "-rate|5/M":                               "minutes or months",
		complete + "-rate|5/":                                "per second",
		complete + "-lease|20":                               "such as 20s. This value is ambiguous: it has no unit",
		forward + "-url http://a:secret@localhost":           "in one argument",
		forward + "http://a:secret@localhost":                "must follow a flag",
		"state|-brokers|kafka://localhost:1?password=secret": "put credentials in the -config file",
		"state|-brokers|localhost:1;password=secret":         "put credentials in the -config file",
		"state|-brokers|localhost:1 password=secret":         "put credentials in the -config file",
		"state|-brokers|localhost:1,password=secret":         "put credentials in the -config file",
		"state|-brokers|localhost:1;name=secret":             "put credentials in the -config file",
		"state|-brokers|localhost:1|password=secret":         "must follow its flag",
		complete + "-lease|0":                                "300ms to 30s",
		complete + "-lease|1m":                               "300ms to 30s",
		complete + "-output-topics|x":                        "did you mean -output-topic?",
		complete + "-dlq|x":                                  "did you mean -dead-letter-topic?",
		complete + "-exactly-once=maybe":                     "true or false",
		"seek|-group|g|-topic|t|-time|0":                     "-earliest to rewind to the oldest message, or -time 0s",
		"replay|-group|g|-since|0":                           "earliest dead letter, or write 0s",
		"deadletters|-group|g|-since|'0'":                    "-since 0 is ambiguous",
		discard + "-until|0":                                 "every waiting dead letter",
		discard + "-error| ":                                 "-error is blank",
		discard + "-topic|t|-error|* *":                      "-error is blank",
		discard + "-error|: ":                                "only separators",
		"state|-brokers|kafka://a:${secret}@localhost:9092":  "put credentials in the -config file",
		"state|-brokers|kafka+ssl://localhost:9092":          "asks for TLS",
		"state|-brokers|tls://localhost:9092":                "asks for TLS",
		"state|-brokers|kafka://broker":                      "as in broker:9092\n",
		"state|-brokers|9093":                                "as in localhost:9093\n",
		"state|-brokers|::1":                                 "as in [::1]:9092\n",
		"state|-brokers|a:1:2":                               "as in localhost:9092\n",
		"state|-brokers|bootstrap.servers=a:1":               "use host:port",
	} {
		code, _, errs := runCommand(t, strings.Split(args, "|")...)
		assert.Equal(t, 2, code, args)
		assert.Contains(t, errs, says, args)
		assert.NotContains(t, errs, "secret", args)
	}
}

func TestCommandsAcceptCommonBrokerAddressFormats(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newFleet(t)
		addr := f.Addrs()[0]
		m, _ := f.member("w1")
		f.waitUntilCaughtUp(m, 1)
		for _, brokers := range []string{addr + " \r\n", "kafka://" + addr + "/", addr + ";" + addr, `"PLAINTEXT://` + addr + `"`} {
			t.Setenv("MARSHAL_BROKERS", brokers)
			code, out, errs := runCommand(t, "drain\r", "-n", "-group", "orders\n", "-client", "w1 ", "-o", "JSON")
			assert.Zero(t, code, "%q: %s", brokers, errs)
			assert.Contains(t, out, `"group":"orders"`)
			assert.Empty(t, errs)
		}
	})
}

func TestBrokersFlagAcceptsAnyListenerName(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newFleet(t, testutil.WithTopic("__marshal", 32))
		plain := tempFile(t, "security.protocol=PLAINTEXT")
		login := tempFile(t, "security.protocol=SASL_PLAINTEXT", "sasl.mechanism=PLAIN", "sasl.username=u", "sasl.password=p")
		for _, c := range []struct {
			listener, config string
			code             int
			says             string
		}{
			{"NOTLS", "", 0, "^$"}, {"NO_SSL", "", 0, "^$"}, {"my-listener.1", "", 0, "^$"}, {"NOTLS", plain, 0, "^$"},
			{"INTERNAL_TLS", plain, 0, "suggests TLS"},
			{"INTERNAL_TLS", "", 2, "asks for TLS"}, {"INTERNAL_TLS", login, 2, "asks for TLS"}, {"SSL", plain, 2, "asks for TLS"},
		} {
			brokers, args := c.listener+"://"+f.Addrs()[0], []string{"groups"}
			if c.config != "" {
				args = append(args, "-config", c.config)
			}
			for variable, args := range map[string][]string{brokers: args, "": append(args, "-brokers", brokers)} {
				t.Setenv("MARSHAL_BROKERS", variable)
				code, _, errs := runCommand(t, args...)
				assert.Equal(t, c.code, code, "%s %v", variable, args)
				assert.Regexp(t, c.says, errs, "%s %v", variable, args)
			}
		}
	})
}

func TestGroupAndClientNamesWithWhiteSpaceStillWork(t *testing.T) {
	simulate(t, func(t *testing.T) {
		f := newFleet(t)
		f.member("w1")
		other, err := marshal.NewMarshaler("w1\n", "orders ", f.Addrs(), f.network(), marshal.WithLogger(testutil.Logger(t)))
		require.NoError(t, err)
		defer other.Terminate()
		code, out, errs := f.command("drain", "-n", "-group", "orders ", "-client", "w1\n", "-o", "json")
		require.Zero(t, code, errs)
		assert.Contains(t, out, `"group":"orders "`)
		assert.Contains(t, out, `"client":"w1\n"`)
		assert.Contains(t, errs, "with that white space")
	})
}
