package clientconfig

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/IBM/sarama"
	"github.com/jcmturner/gokrb5/v8/keytab"

	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/kafka/krb5conf"
)

// kerberosConfig uses a keytab if the file names one, and otherwise the ticket cache of kinit.
func kerberosConfig(s, jaas settings, warn func(string)) (sarama.GSSAPIConfig, error) {
	krb5, loadErr := krb5conf.Load(cmp.Or(os.Getenv("KRB5_CONFIG"), "/etc/krb5.conf"))
	c := sarama.GSSAPIConfig{
		ServiceName:        cmp.Or(jaas["serviceName"].value, s["sasl.kerberos.service.name"].value, "kafka"),
		KerberosConfigPath: krb5.Path,
		DisablePAFXFAST:    true, // Active Directory does not negotiate it
	}
	c.Username, c.Realm, _ = strings.Cut(cmp.Or(jaas["principal"].value, s["sasl.kerberos.principal"].value), "@")
	var err error
	if file := cmp.Or(jaas.first("keyTab"), s["sasl.kerberos.keytab"]); file.value != "" && !jaas["useKeyTab"].is("false") {
		err = useKeytab(&c, file)
	} else if name := cmp.Or(jaas["ticketCache"].value, os.Getenv("KRB5CCNAME")); name != "" {
		err = useTicketCache(&c, name)
	} else {
		err = useDefaultTicketCache(&c, krb5.TicketCache)
	}
	if err != nil {
		return c, err
	}
	if loadErr != nil {
		return c, fmt.Errorf("GSSAPI needs a krb5.conf; set KRB5_CONFIG to its path: %w", loadErr)
	}
	for _, err := range krb5.Skipped {
		warn("skipping an include of krb5.conf: " + err.Error())
	}
	if c.Realm = cmp.Or(c.Realm, krb5.DefaultRealm); c.Realm == "" {
		return c, errors.Join(errors.New("the Kerberos principal has no @REALM, and krb5.conf has no default_realm"), errors.Join(krb5.Skipped...))
	}
	return c, nil
}

func useKeytab(c *sarama.GSSAPIConfig, file property) error {
	file.value = strings.TrimPrefix(strings.TrimPrefix(file.value, "FILE:"), "file:")
	data, err := file.read()
	if err != nil {
		return err
	}
	table, err := recovering(func() (*keytab.Keytab, error) {
		table := keytab.New()
		return table, table.Unmarshal(data)
	})
	if err != nil { // its text includes the keys
		return file.errorf("not a valid keytab")
	}
	c.AuthType, c.KeyTabPath = sarama.KRB5_KEYTAB_AUTH, file.path()
	for _, entry := range table.Entries {
		if strings.Join(entry.Principal.Components, "/") == c.Username && (c.Realm == "" || c.Realm == entry.Principal.Realm) {
			return nil
		}
	}
	return file.errorf("no key for the principal; set sasl.kerberos.principal or the JAAS option principal to one that klist -k shows")
}

// useDefaultTicketCache tries the default_ccache_name of krb5.conf, and then the traditional file.
func useDefaultTicketCache(c *sarama.GSSAPIConfig, configured string) error {
	uid := strconv.Itoa(os.Getuid())
	parameters := strings.NewReplacer("%{uid}", uid, "%{USERID}", uid, "%{euid}", strconv.Itoa(os.Geteuid()), "%{TEMP}", os.TempDir())
	traditional := "/tmp/krb5cc_" + uid
	err := useTicketCache(c, cmp.Or(parameters.Replace(configured), traditional))
	if err != nil && useTicketCache(c, traditional) == nil {
		return nil
	}
	return err
}

func useTicketCache(c *sarama.GSSAPIConfig, name string) error {
	if kind, _, _ := strings.Cut(name, ":"); slices.Contains([]string{"KEYRING", "KCM", "DIR", "API", "MEMORY", "MSLSA"}, kind) {
		return fmt.Errorf("GSSAPI needs a keytab or a ticket cache file, and cannot read a %s cache; set KRB5CCNAME=FILE:/path and run kinit", kind)
	}
	c.AuthType, c.CCachePath = sarama.KRB5_CCACHE_AUTH, strings.TrimPrefix(name, "FILE:")
	cache, err := kafka.ReadTicketCache(c.CCachePath)
	if err != nil {
		return fmt.Errorf("GSSAPI needs a keytab (sasl.kerberos.keytab or the JAAS option keyTab) or a ticket cache file: %w", err)
	}
	c.Username, c.Realm = cache.GetClientPrincipalName().PrincipalNameString(), cache.GetClientRealm()
	return nil
}
