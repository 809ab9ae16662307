package clientconfig

import (
	"context"
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf16"

	"github.com/IBM/sarama"
	"github.com/jcmturner/gokrb5/v8/keytab"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal"
	"github.com/kafka-marshal/marshal/testutil"
)

const (
	secret = "hunter2" // part of every secret in these tests
	ssl    = "security.protocol=SSL\n"
	plain  = "security.protocol=SASL_SSL\nsasl.mechanisms=PLAIN\nsasl.username=u\n"
	oauth  = "security.protocol=SASL_SSL\nsasl.mechanism=OAUTHBEARER\n"
	module = "sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required "
)

func mustParse(t *testing.T, text string) *Config {
	t.Helper()
	c, err := Parse([]byte(text))
	require.NoError(t, err, text)
	require.NoError(t, c.Sarama.Validate(), text)
	return c
}

func assertRefused(t *testing.T, text, cause string) {
	t.Helper()
	if _, err := Parse([]byte(text)); assert.ErrorContains(t, err, cause, text) {
		assert.NotContains(t, err.Error(), secret)
	}
}

func tempFile(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "file")
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

func utf16Text(order binary.AppendByteOrder, text string) string {
	var data []byte
	for _, unit := range utf16.Encode([]rune(text)) {
		data = order.AppendUint16(data, unit)
	}
	return string(data)
}

var passwords = map[string]string{
	"x=a\\ \nsasl.password abc":                                 "abc",
	`sasl.password: abc==`:                                      "abc==",
	"SASL.Password \t abc  ":                                    "abc",
	`sasl.password=a\b\\c\u0041 #d`:                             `a\b\\c\u0041 #d`,
	`sasl.password=abc\=\=`:                                     "abc==",
	`sasl.password=${HOME}${env:HOME}${`:                        "${HOME}${env:HOME}${",
	"sasl.password=abc\\\nclient.id=x":                          `abc\`,
	"sasl.password=abc\\\n  def==":                              "abcdef==",
	"sasl.password=old\nsasl.password=pä":                       "pä",
	module + `username='u' password='a"b;c/+=';`:                `a"b;c/+=`,
	module + "\\\n  username=u \\ \n  password = abc":           "abc",
	module + `password="a\\"b\\\\c\\101\\t";`:                   "a\"b\\cA\t",
	module + `password="a\"b";`:                                 `a"b`,
	module + `password\="\u00e4\ud83d\ude00";`:                  "ä😀",
	module + `password="a" /* password="b" */; // password="c"`: "a",
	module + `username="$ConnectionString" password="Endpoint=sb://x/;SharedAccessKey=k=";`: "Endpoint=sb://x/;SharedAccessKey=k=",
}

func TestParseReadsPasswordsInEveryFileEncoding(t *testing.T) {
	for lines, want := range passwords {
		text := plain + lines
		for _, variant := range []string{
			text, text + "\n", "\ufeff" + text, "# C:\\\n" + text, "! \xe4\n\ufeff" + text, "[kafka]\n" + text,
			strings.ReplaceAll(text, "\n", "\r\n"), strings.ReplaceAll(text, "\n", "\r"), strings.ReplaceAll(text, "ä", "\xe4"),
			utf16Text(binary.LittleEndian, "\ufeff"+text), utf16Text(binary.BigEndian, "\ufeff"+text), utf16Text(binary.LittleEndian, text),
		} {
			net := mustParse(t, variant).Sarama.Net
			assert.True(t, net.TLS.Enable, "%q", variant)
			assert.Equal(t, want, net.SASL.Password, "%q", variant)
		}
	}
}

// People paste logins without escaping them, and copy whole lines from .env files and JAAS files.
func TestParseAcceptsJAASValuesThatJavaCannotUse(t *testing.T) {
	for line, want := range map[string]string{
		module + `username="CORP\user" password="a\z";`:                     `CORP\user a\z`,
		module + `username="u" password="a\"b\z\\";`:                        `u a"b\z\`,
		module + `username="u" password="a\\b";`:                            `u a\b`,
		module + `username="CORP\nina" password="p";`:                       `CORP\nina p`,
		`sasl.jaas.config='Module required username="v" password="p";'`:     "v p",
		`sasl.jaas.config=Client { M required username="v" password="p"; }`: "v p",
	} {
		if c, err := Parse([]byte(plain + line)); assert.NoError(t, err, line) {
			assert.Equal(t, want, c.Sarama.Net.SASL.User+" "+c.Sarama.Net.SASL.Password, line)
		}
	}
	assertRefused(t, plain+module+`password="a"hunter2";`, "check the quotes")
	assertRefused(t, plain+module+`password="a"; B required password="hunter2";`, "one login module")
}

func TestParseNeverFallsBackToPlaintextByMistake(t *testing.T) {
	for text, cause := range map[string]string{
		"client.id=x\\\n" + ssl:                           "line 1 ends in a backslash",
		"client.id=x " + ssl:                              "plain text",
		"securty.protocol=SSL":                            "plain text",
		"security.protocl=SSL":                            `did you mean "security.protocol"`,
		"spring.kafka." + ssl:                             "plain text",
		"export KAFKA_SECURITY_PROTOCOL=SSL":              "plain text",
		`{"security.protocol": "SSL"}`:                    "plain text",
		"security:\n  protocol: SSL":                      "plain text",
		ssl + "security.protocol=":                        "plain text",
		ssl + "Security.Protocol=PLAINTEXT":               "another spelling",
		"sasl.password: hunter2==":                        "sasl.password is set but security.protocol is not",
		"ssl.ca.location=x":                               "set security.protocol=SSL or SASL_SSL",
		"bootstrap.servers=SASL_SSL://a:1":                "asks for TLS",
		"client.id=x ; " + ssl:                            "plain text",
		"security.protocol= # hunter2":                    "without quotes or a comment",
		"hunter2":                                         "line 1: expected name=value",
		utf16Text(binary.LittleEndian, "\ufeff# a") + ssl: "not a text file",
	} {
		assertRefused(t, text, cause)
	}
}

func TestParseErrorsNameTheCauseAndHideSecrets(t *testing.T) {
	for text, cause := range map[string]string{
		plain + "sasl.passwordhunter2==":                            "line 4: unknown sasl.* property",
		plain + module + "\npassword=\"hunter2\";":                  "no password",
		plain + module + `password="hunter2;`:                       "check the quotes",
		plain + module + `password=“hunter2”;`:                      "check the quotes",
		plain + module + `password=a; B required password=hunter2;`: "one login module",
		plain + "sasl.mechanism=\\\nhunter2":                        "use PLAIN",
		plain + "sasl.mechanism=AWS_MSK_IAM\nsasl.jaas.config=software.amazon.msk.auth.iam.IAMLoginModule required;": tokenCommand,
		oauth + "sasl.login.callback.handler.class=x.IAMOAuthBearerLoginCallbackHandler":                             tokenCommand,
		oauth + "sasl.oauthbearer.token.endpoint.url=https://u:hunter2@%":                                            "expected an https",
		"bootstrap.servers=u:hunter2@a:1":            "expected host:port",
		ssl + "ssl.ca.location=/missing/\\\nhunter2": "no such file",
		ssl + "ssl.ca.location=-----BEGIN hunter2/":  "no such file",
		ssl + "ssl.crl.location=x":                   "ssl.crl.location is not supported",
		ssl + "ssl.keystore.type=PKCS11":             "use JKS, PKCS12 or PEM",
		ssl + "ssl.protocol=TLSv1":                   "use TLSv1.2",
		strings.Repeat("#", maxFileSize+1):           "larger than 4 MiB",
		strings.Repeat("a=\n", maxLines+1):           "more than 20000 lines",
	} {
		assertRefused(t, text, cause)
	}
	c := mustParse(t, plain+"sasl.password="+secret)
	assert.NotContains(t, fmt.Sprintf("%v %+[1]v %#[1]v %[1]s %[2]q %#[2]v", c, *c), secret)
}

func TestParseReadsBrokersClientIDAndRack(t *testing.T) {
	c := mustParse(t, ssl+"metadata.broker.list=a, ssl://b\\:1,\\\n [::1],\nclient.id=id\nclient.rack=r1\nacks=all\nsasl.oauthbearer.allow.unverified.issuer=true")
	assert.Equal(t, []string{"a:9092", "b:1", "[::1]:9092"}, c.Brokers)
	assert.Equal(t, "id r1", c.Sarama.ClientID+" "+c.Sarama.RackID)
}

func TestConfigProvidersResolveEnvFileAndDirectoryReferences(t *testing.T) {
	t.Setenv("TEST_PASSWORD", "${p:X}")
	using := func(class, reference string) string {
		return plain + "config.providers=p\nconfig.providers.p.class=org.apache.kafka.common.config.provider." + class + "ConfigProvider\n" +
			module + `password="${p:` + reference + "}\";\n"
	}
	path := tempFile(t, "key=value")
	for text, want := range map[string]string{
		using("EnvVar", "TEST_PASSWORD"): "${p:X}", using("File", path+":key"): "value", using("Directory", filepath.Dir(path)+":file"): "key=value",
	} {
		assert.Equal(t, want, mustParse(t, text).Sarama.Net.SASL.Password)
	}
	assertRefused(t, using("EnvVar", "TEST_UNSET"), "is not set")
	assertRefused(t, using("File", path+":other"), "lacks that key")
	assertRefused(t, using("Vault", "x"), "class must be")
	assertRefused(t, using("File", path+":key")+"config.providers.p.param.allowed.paths=/other", "allowed.paths")
	assertRefused(t, using("EnvVar", "TEST_PASSWORD")+"config.providers.p.param.allowlist.pattern=TEST", "allowlist.pattern")
}

func keytabData(t *testing.T) []byte {
	table := keytab.New()
	require.NoError(t, table.AddEntry(secret+"/host", "TEST", "password", time.Now(), 1, 18))
	data, err := table.Marshal()
	require.NoError(t, err)
	return data
}

func TestParseAcceptsAValidKeytabAndRefusesAnUnusableOne(t *testing.T) {
	t.Setenv("KRB5_CONFIG", tempFile(t, "[libdefaults]\ndefault_realm = TEST\n"))
	t.Setenv("KRB5CCNAME", tempFile(t, ""))
	data := keytabData(t)
	path := tempFile(t, string(data))
	const sasl = "security.protocol=SASL_PLAINTEXT\n"
	for _, text := range []string{
		"sasl.kerberos.principal=hunter2/host\nsasl.kerberos.keytab=" + path,
		module + `useKeyTab=true principal="hunter2/host@TEST" keyTab="` + path + `";`,
	} {
		c := mustParse(t, sasl+text).Sarama.Net.SASL.GSSAPI
		assert.Equal(t, []string{"hunter2/host", "TEST", "kafka", path}, []string{c.Username, c.Realm, c.ServiceName, c.KeyTabPath})
	}
	assertRefused(t, sasl+"sasl.kerberos.keytab="+path, "no key for the principal")
	assertRefused(t, sasl+"sasl.kerberos.keytab="+tempFile(t, string(data[:len(data)-9])), "not a valid keytab")
	assertRefused(t, sasl+"sasl.mechanism=GSSAPI", "needs a keytab")
}

// sarama reads the keytab again for each connection.
func TestDialErrorForATruncatedKeytabRevealsNoSecret(t *testing.T) {
	t.Setenv("KRB5_CONFIG", tempFile(t, "[libdefaults]\ndefault_realm = TEST\n"))
	data := keytabData(t)
	path := tempFile(t, string(data))
	c := mustParse(t, "security.protocol=SASL_PLAINTEXT\nsasl.kerberos.principal=hunter2/host\nsasl.kerberos.keytab="+path)
	c.Sarama.Net.SASL.Handshake = false // the embedded broker would refuse the mechanism
	require.NoError(t, os.Truncate(path, int64(len(data)-9)))
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	_, err := marshal.DialContext(ctx, "test", testutil.NewCluster(t).Addrs(), marshal.WithSaramaConfig(c.Sarama))
	require.ErrorContains(t, err, "keytab is damaged")
	assert.NotContains(t, err.Error(), secret)
}

func TestDialAuthenticatesWithBothSCRAMMechanisms(t *testing.T) {
	for mechanism, client := range map[string]func() sarama.SCRAMClient{"SCRAM-SHA-256": SCRAMSHA256, "SCRAM-SHA-512": SCRAMSHA512} {
		broker := testutil.NewCluster(t, testutil.WithUser(mechanism, "u", secret))
		text := "security.protocol=sasl_plaintext\nsasl.username=u\nsasl.password=hunter2\nsasl.mechanism=" + mechanism + "\nbootstrap.servers=" + broker.Addrs()[0]
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		t.Cleanup(cancel)
		cluster, err := Dial(ctx, "test", tempFile(t, text))
		require.NoError(t, err)
		cluster.Terminate()

		c := mustParse(t, text)
		c.Sarama.Net.SASL.SCRAMClientGeneratorFunc = client
		direct, err := sarama.NewClient(c.Brokers, c.Sarama)
		require.NoError(t, err)
		require.NoError(t, direct.Close())
	}
}

func TestDelegationTokenLoginSendsTheSCRAMTokenauthExtension(t *testing.T) {
	c := mustParse(t, plain+"sasl.mechanism=SCRAM-SHA-256\n"+module+`password="p" tokenauth=true;`).Sarama.Net.SASL.SCRAMClientGeneratorFunc()
	require.NoError(t, c.Begin("u", "p", ""))
	first, err := c.Step("")
	require.NoError(t, err)
	assert.Contains(t, first, "tokenauth=true")
}

// FuzzParse checks that no preceding text hides security.protocol or exposes a password.
func FuzzParse(f *testing.F) {
	for lines := range passwords {
		f.Add(plain + lines)
	}
	for _, seed := range []string{"# \\", "a=\\", "\\", "\xff\xfe", "=", "bootstrap.servers=a\\ "} {
		f.Add(seed)
	}
	opensFiles := regexp.MustCompile(`location|providers`)
	f.Fuzz(func(t *testing.T, before string) {
		_, _ = parseJAAS(before)
		text := []byte(before + "\nsasl.password=hunter2\n" + ssl)
		all, _ := parseProperties(text)
		if strings.Contains(before, secret) || slices.ContainsFunc(all, func(p property) bool { return opensFiles.MatchString(canonicalName(p.name)) }) {
			return
		}
		c, err := Parse(text)
		require.NotContains(t, fmt.Sprint(c, err), secret)
		require.True(t, err != nil || c.Sarama.Net.TLS.Enable)
		c, err = Parse([]byte(before + "\n" + ssl))
		require.True(t, err != nil || c.Sarama.Net.TLS.Enable)
	})
}
