package clientconfig

import (
	"cmp"
	"errors"
	"strings"

	"github.com/IBM/sarama"

	"github.com/kafka-marshal/marshal/internal/kafka/scram"
)

const mechanisms = "PLAIN, SCRAM-SHA-256, SCRAM-SHA-512, OAUTHBEARER or GSSAPI"

func configureSASL(s settings, c *sarama.Config, warn func(string)) error {
	jaas, err := jaasOptions(s["sasl.jaas.config"])
	if err != nil {
		return err
	}
	sasl, mechanism := &c.Net.SASL, s["sasl.mechanism"]
	sasl.Enable, sasl.Mechanism = true, sarama.SASLMechanism(strings.ToUpper(mechanism.value))
	switch sasl.Mechanism {
	case sarama.SASLTypePlaintext:
		sasl.User, sasl.Password, err = userAndPassword(s, jaas)
	case sarama.SASLTypeSCRAMSHA256, sarama.SASLTypeSCRAMSHA512:
		sasl.SCRAMClientGeneratorFunc = scram.Generator(sasl.Mechanism, nil)
		if jaas["tokenauth"].is("true") {
			sasl.SCRAMClientGeneratorFunc = scram.TokenGenerator(sasl.Mechanism)
		}
		sasl.User, sasl.Password, err = userAndPassword(s, jaas)
	case sarama.SASLTypeOAuth, "AWS_MSK_IAM": // MSK's IAM listener accepts both
		sasl.Mechanism = sarama.SASLTypeOAuth
		sasl.TokenProvider, err = newTokenProvider(s, jaas)
	case sarama.SASLTypeGSSAPI, "": // the default in both clients
		kerberos := cmp.Or(s.first("sasl.kerberos.service.name", "sasl.kerberos.principal", "sasl.kerberos.keytab"), jaas.first("principal", "useTicketCache"))
		if mechanism.value == "" && kerberos.value == "" {
			return errors.New("sasl.mechanism is not set: use " + mechanisms)
		}
		sasl.Mechanism = sarama.SASLTypeGSSAPI
		sasl.GSSAPI, err = kerberosConfig(s, jaas, warn)
	default:
		err = mechanism.invalid(mechanisms)
	}
	return err
}

func userAndPassword(s, jaas settings) (user, password string, err error) {
	const advice = `: set sasl.username and sasl.password, or sasl.jaas.config with username="…" password="…" (a backslash continues a line)`
	user = cmp.Or(jaas["username"].value, s["sasl.username"].value)
	password = cmp.Or(jaas["password"].value, s["sasl.password"].value)
	switch {
	case user == "":
		err = errors.New("no user" + advice)
	case password == "":
		err = errors.New("no password" + advice)
	}
	return user, password, err
}
