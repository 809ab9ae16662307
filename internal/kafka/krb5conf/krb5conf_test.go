package krb5conf

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jcmturner/gokrb5/v8/config"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// writeFiles creates files in a new directory. It replaces DIR in their text with that directory's path.
func writeFiles(t *testing.T, files map[string]string) string {
	dir := t.TempDir()
	for name, text := range files {
		path := filepath.Join(dir, name)
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o700))
		require.NoError(t, os.WriteFile(path, []byte(strings.ReplaceAll(text, "DIR", dir)), 0o600))
	}
	return dir
}

func writeFile(t *testing.T, text string) string {
	return filepath.Join(writeFiles(t, map[string]string{"krb5.conf": text}), "krb5.conf")
}

// asSaramaSees returns what gokrb5 reads from the result of Load.
func asSaramaSees(t *testing.T, paths string) *config.Config {
	t.Helper()
	c, err := Load(paths)
	require.NoError(t, err)
	loaded, err := config.Load(c.Path)
	require.NoError(t, err)
	return loaded
}

func kdcsOf(c *config.Config, realm string) []string {
	for _, r := range c.Realms {
		if r.Realm == realm {
			return r.KDC
		}
	}
	return nil
}

func TestRedHatStyleKrb5ConfWithIncludesIsLoaded(t *testing.T) {
	dir := writeFiles(t, map[string]string{
		"krb5.conf": `includedir DIR/conf.d/
includedir DIR/missing/
[logging]
    default = FILE:/var/log/krb5libs.log
[libdefaults]
    default_realm = OVERRIDDEN
    ticket_lifetime = 10h
    dns_canonicalize_hostname = fallback
    qualify_shortname = ""
    default_ccache_name = KEYRING:persistent:%{uid}
[realms]
# EXAMPLE.COM = {
# }
 A = {
  kdc = second
 }
include DIR/domains
 B = {
  kdc = b
 }
[domain_realm]
 .a.test = B
`,
		"conf.d/crypto-policies": "[libdefaults]\npermitted_enctypes = aes256-cts-hmac-sha384-192 aes256-cts-hmac-sha1-96 camellia256-cts-cmac\n",
		"conf.d/kcm":             "[libdefaults]\ndefault_ccache_name = KCM:\n[plugins]\nlocalauth = {\nmodule = sssd:/lib/plugin.so\n}\n",
		"conf.d/site.conf":       "[libdefaults]\ndefault_realm = A\n[realms]\nA = {\nkdc = first:750\n}\n",
		"conf.d/a.rpmsave":       "[libdefaults]\ndefault_realm = BACKUP\n",
		"conf.d/.hidden.conf":    "[libdefaults]\ndefault_realm = HIDDEN\n",
		"domains":                "[domain_realm]\n.a.test = A\n",
	})
	path := filepath.Join(dir, "krb5.conf")
	c := asSaramaSees(t, path)
	assert.Equal(t, "A", c.LibDefaults.DefaultRealm)
	assert.Equal(t, 10*time.Hour, c.LibDefaults.TicketLifetime)
	assert.Equal(t, []int32{18, 20}, c.LibDefaults.DefaultTktEnctypeIDs)
	assert.Equal(t, []string{"first:750", "second:88"}, kdcsOf(c, "A"))
	assert.Equal(t, []string{"b:88"}, kdcsOf(c, "B"))
	assert.Equal(t, "A", c.ResolveRealm("broker.a.test"))
	loaded, err := Load(path)
	require.NoError(t, err)
	assert.Equal(t, "KCM:", loaded.TicketCache)
	require.Len(t, loaded.Skipped, 1)
	assert.ErrorIs(t, loaded.Skipped[0], os.ErrNotExist)
}

func TestValuesThatGokrb5RefusesOrMisreadsAreTranslated(t *testing.T) {
	l := asSaramaSees(t, writeFile(t, `[libdefaults]
	default_realm = "A"
	forwardable = on
	proxiable = Off
	noaddresses = nil # a comment
	kdc_timesync = true
	rdns = whatever
	ticket_lifetime = 1-02:03:04
	renew_lifetime = 7 days
	udp_preference_limit = 65535
	kdc_default_options = 0x10
	preferred_preauth_types = 17, 16
	default_tkt_enctypes = aes128-cts,AES256-CTS
	default_tgs_enctypes = DEFAULT -aes +des3
	v4_name_convert = {
		host = {
			rcmd = host
		}
	}
	A = {
		forwardable = false
	}
`)).LibDefaults
	assert.Equal(t, "A", l.DefaultRealm)
	assert.Equal(t, []bool{true, false, false, true}, []bool{l.Forwardable, l.Proxiable, l.NoAddresses, l.DNSLookupKDC})
	assert.Equal(t, []time.Duration{26*time.Hour + 3*time.Minute + 4*time.Second, 7 * 24 * time.Hour}, []time.Duration{l.TicketLifetime, l.RenewLifetime})
	assert.Equal(t, 32700, l.UDPPreferenceLimit)
	assert.Equal(t, []byte{0, 0, 0, 0x10}, l.KDCDefaultOptions.Bytes)
	assert.Equal(t, []int{17, 16}, l.PreferredPreauthTypes)
	assert.Equal(t, []int32{17, 18}, l.DefaultTktEnctypeIDs)
	assert.Equal(t, []int32{23, 16}, l.DefaultTGSEnctypeIDs)
}

func TestKrb5ConfRealmsSectionAcceptsMITSyntax(t *testing.T) {
	const text = `[realms]
A =
{
	kdc = a [::1]
	kdc = tcp/b:750
	kdc = https://proxy/KdcProxy
	auth_to_local = RULE:[2:$1](a{1})s/@.*//
	auth_to_local_names = {
		kdc = not-a-kdc
	}
	v4_instance_convert = {
		mit = mit.edu
	}
}*
[domain_realm]
[realms]
A = {
	kdc = after-final
}
`
	for _, variant := range []string{text, "\ufeff" + text, strings.ReplaceAll(text, "\n", "\r\n")} {
		assert.Equal(t, []string{"a:88", "[::1]:88", "b:750"}, kdcsOf(asSaramaSees(t, writeFile(t, variant)), "A"))
	}
}

func TestListOfKrb5ConfFilesIsMerged(t *testing.T) {
	paths := []string{filepath.Join(t.TempDir(), "missing"), writeFile(t, "[libdefaults]\ndefault_realm = A"), writeFile(t, "[libdefaults]\ndefault_realm = B\nforwardable = yes")}
	l := asSaramaSees(t, strings.Join(paths, string(filepath.ListSeparator))).LibDefaults
	assert.Equal(t, "A", l.DefaultRealm)
	assert.True(t, l.Forwardable)
	_, err := Load(paths[0])
	assert.ErrorIs(t, err, os.ErrNotExist)
}

func TestTranslatedKrb5ConfIsReusedAndTracksTheOriginal(t *testing.T) {
	const plain = "[realms]\nA = {\nkdc = a\n}\n[libdefaults]\ndefault_realm = A\n"
	path := writeFile(t, plain)
	load := func(from string) string {
		c, err := Load(from)
		require.NoError(t, err)
		return c.Path
	}
	assert.Equal(t, path, load(path), "gokrb5 reads this file correctly")
	require.NoError(t, os.WriteFile(path, []byte(plain+"forwardable = on"), 0o600))
	translation := load(path)
	assert.NotEqual(t, path, translation)
	assert.Equal(t, translation, load(path))
	require.NoError(t, os.WriteFile(path, []byte(plain+"proxiable = on"), 0o600))
	assert.True(t, asSaramaSees(t, translation).LibDefaults.Proxiable)
}

func TestTemporaryKrb5ConfContainsTheGivenText(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir())
	path, err := temporaryFile("text")
	require.NoError(t, err)
	assert.True(t, holds(path, "text"))
}

func TestKrb5ConfErrorsNameTheLine(t *testing.T) {
	for text, want := range map[string]string{
		"include DIR/krb5.conf":                          "includes itself",
		"includedir DIR":                                 "includes itself",
		"module x.so:y":                                  "krb5.conf:1: profile modules are not supported",
		"[libdefaults]\nhunter2":                         "krb5.conf:2: expected name = value",
		"[libdefaults]\n\nforwardable = hunter2":         "krb5.conf:3: the value of forwardable is not valid",
		"[libdefaults]\npermitted_enctypes = des":        "krb5.conf:2: permitted_enctypes has no supported encryption type",
		"[realms]\n}":                                    "krb5.conf:2: } has no matching {",
		"[realms]\nA = { kdc = a }":                      "krb5.conf:2: { must be the end of its line",
		"[realms]\n" + strings.Repeat("a = {\n", 20):     "nested sections",
		"[\x00r\x00":                                     "not a text file",
		strings.Repeat("#", maxBytes+1):                  "4 MiB",
		strings.Repeat("include "+os.DevNull+"\n", 1001): "more than 1000 files",
	} {
		if _, err := Load(writeFile(t, text)); assert.ErrorContains(t, err, want) {
			assert.NotContains(t, err.Error(), "hunter2")
		}
	}
}

func TestADirectoryIsReadAndAnIncludeIsRelativeToItsFile(t *testing.T) {
	dir := writeFiles(t, map[string]string{
		"site.conf":  "include more/realm\ninclude more\n",
		"more/realm": "[libdefaults]\ndefault_realm = A\n",
	})
	c, err := Load(dir)
	require.NoError(t, err)
	assert.Equal(t, "A", c.DefaultRealm)
	require.Len(t, c.Skipped, 1)
	assert.EqualError(t, c.Skipped[0], filepath.Join(dir, "more")+" is not a regular file")
}

func TestKrb5ConfValueMarkedFinalHidesLaterOnes(t *testing.T) {
	c := asSaramaSees(t, writeFile(t, "[realms]\nA = {\nkdc = a\nkdc = b*\nkdc = c\n}\n"))
	assert.Equal(t, []string{"a:88", "b:88"}, kdcsOf(c, "A"))
}

func TestKrb5ConfNumbersAreTranslatedOrRefused(t *testing.T) {
	l := asSaramaSees(t, writeFile(t, "[libdefaults]\nudp_preference_limit = -1\nkdc_default_options = 00000010\n")).LibDefaults
	assert.Equal(t, 1465, l.UDPPreferenceLimit, "MIT Kerberos's default")
	assert.Equal(t, []byte{0, 0, 0, 0x10}, l.KDCDefaultOptions.Bytes)
	for _, tag := range []string{"udp_preference_limit", "kdc_default_options"} {
		_, err := Load(writeFile(t, "[libdefaults]\n"+tag+" = many\n"))
		assert.ErrorContains(t, err, "krb5.conf:2: the value of "+tag+" is not valid")
	}
}
