package clientconfig

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kafka-marshal/marshal/internal/kafka"
)

const scramFile = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=SCRAM-SHA-512\n"

// nextLogin returns the user and password that a new connection of Marshal would use, as "user:password".
func nextLogin(c *Config) (string, error) {
	login, err := kafka.FileSettingsOf(c.Sarama).RenewLogin(kafka.Login{User: c.Sarama.Net.SASL.User, Password: c.Sarama.Net.SASL.Password})
	return login.User + ":" + login.Password, err
}

func TestLoginIsReadAgainInEverySpelling(t *testing.T) {
	dir := t.TempDir()
	secrets := filepath.Join(dir, "secrets")
	spellings := []string{
		"sasl.username=USER\nsasl.password=PASSWORD",
		"SASL.Username : USER\r\nSASL.Password = PASSWORD\r\n",
		module + "\\\n  username=\"USER\" \\\n  password='PASSWORD';",
		"sasl.password=PASSWORD\n" + module + "username=USER;",
		"config.providers=f\nconfig.providers.f.class=x.FileConfigProvider\n" + module + `username="${f:` + secrets + `:u}" password="${f:` + secrets + `:p}";`,
	}
	for _, first := range spellings {
		for _, second := range spellings {
			install := func(text, user, password string) {
				write(t, secrets, "u="+user+"\np="+password)
				write(t, dir+"/properties", scramFile+strings.NewReplacer("USER", user, "PASSWORD", password).Replace(text))
			}
			install(first, "old", "one")
			c, err := Load(dir + "/properties")
			require.NoError(t, err)
			install(second, "new", "two")
			login, err := nextLogin(c)
			assert.NoError(t, err)
			assert.Equal(t, "new:two", login, "%s\nreplaced by\n%s", first, second)
		}
	}
}

func TestLastGoodLoginOutlastsAnUnusableFile(t *testing.T) {
	path := tempFile(t, scramFile+module+`username="u" password="first";`)
	c, err := Load(path)
	require.NoError(t, err)
	write(t, path, scramFile+module+`username="u" password="second";`)
	_, err = nextLogin(c)
	require.NoError(t, err)

	third := module + `username="u" password="` + secret + `"`
	unusable := []string{
		scramFile + "sasl.username=u\nsasl.pasword=" + secret,
		scramFile + "sasl.username=u\nsasl.password=${f:/" + secret + ":p}",
		scramFile + third + " tokenauth=true;",
		strings.Replace(scramFile, "SCRAM-SHA-512", "PLAIN", 1) + third,
		strings.Replace(scramFile, "SASL_PLAINTEXT", "SASL_SSL", 1) + third,
	}
	for cut := range len(scramFile + third) {
		unusable = append(unusable, (scramFile + third)[:cut])
	}
	for _, text := range unusable {
		write(t, path, text)
		login, err := nextLogin(c)
		assert.Equal(t, "u:second", login, text)
		if assert.Error(t, err, text) {
			assert.NotContains(t, err.Error(), secret[:4])
		}
	}
	require.NoError(t, os.Remove(path))
	login, _ := nextLogin(c)
	assert.Equal(t, "u:second", login)
}

func TestLoginRenewalKeepsChangesMadeByTheApplication(t *testing.T) {
	for _, own := range []kafka.Login{{User: "u", Password: "own"}, {User: "own", Password: "first"}} {
		path := tempFile(t, plain+"sasl.password=first")
		c, err := Load(path)
		require.NoError(t, err)
		c.Sarama.Net.SASL.User, c.Sarama.Net.SASL.Password = own.User, own.Password
		for _, text := range []string{plain + "sasl.password=second", ""} {
			write(t, path, text)
			login, err := nextLogin(c)
			assert.NoError(t, err)
			assert.Equal(t, own.User+":"+own.Password, login)
		}
	}
}

func TestLoginOfAnotherClusterIsNotUsed(t *testing.T) {
	path := tempFile(t, plain+"bootstrap.servers=a:9092,b:9092\nsasl.password=first")
	c, err := Load(path)
	require.NoError(t, err)
	write(t, path, plain+"bootstrap.servers=b:9092,c:9092\nsasl.password=second")
	login, err := nextLogin(c)
	assert.NoError(t, err)
	assert.Equal(t, "u:second", login)
	write(t, path, plain+"bootstrap.servers=x:9092\nsasl.password=third")
	login, err = nextLogin(c)
	assert.ErrorContains(t, err, "another cluster")
	assert.Equal(t, "u:second", login)
}

func TestProviderIsReadAgainOnlyFromTheSameRegularFile(t *testing.T) {
	first, second := t.TempDir(), t.TempDir()
	write(t, first+"/secrets", "p=first")
	write(t, second+"/secrets", "p=second")
	t.Chdir(first)
	c, err := Load(tempFile(t, plain+"config.providers=f\nconfig.providers.f.class=x.FileConfigProvider\nsasl.password=${f:secrets:p}"))
	require.NoError(t, err)
	t.Chdir(second)
	login, err := nextLogin(c)
	assert.NoError(t, err)
	assert.Equal(t, "u:first", login)

	require.NoError(t, os.Remove(first+"/secrets"))
	require.NoError(t, os.Mkdir(first+"/secrets", 0o700))
	login, err = nextLogin(c)
	assert.ErrorContains(t, err, errNotRegular.Error())
	assert.Equal(t, "u:first", login)
}
