package kafka

import (
	"github.com/IBM/sarama"
	"github.com/jcmturner/gokrb5/v8/messages"
	"github.com/jcmturner/gokrb5/v8/types"

	"github.com/kafka-marshal/marshal/internal/kafka/krb5conf"
)

// translateKrb5Conf points one connection's configuration at a krb5.conf that sarama can read. If
// the files are unusable, the path stays: it names an earlier translation, or fails the login.
func translateKrb5Conf(c *sarama.GSSAPIConfig) {
	if c.KerberosConfigPath == "" {
		return
	}
	if loaded, err := krb5conf.Load(c.KerberosConfigPath); err == nil {
		c.KerberosConfigPath = loaded.Path
	}
}

// realmFinder is a Kerberos client that finds a broker's realm as MIT Kerberos does. It serves one login.
type realmFinder struct {
	*sarama.KerberosGoKrb5Client
}

func newRealmFinder(c *sarama.GSSAPIConfig) (sarama.KerberosClient, error) {
	client, err := sarama.NewKerberosClient(c)
	if gokrb5, ok := client.(*sarama.KerberosGoKrb5Client); ok {
		client = realmFinder{gokrb5}
	}
	return client, err
}

func (f realmFinder) GetServiceTicket(spn string) (messages.Ticket, types.EncryptionKey, error) {
	principal, _ := types.ParseSPNString(spn)
	krb5conf.FocusOn(f.Config, principal.NameString[len(principal.NameString)-1])
	return f.KerberosGoKrb5Client.GetServiceTicket(spn)
}
