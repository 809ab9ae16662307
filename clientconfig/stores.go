package clientconfig

import (
	"bytes"
	"crypto"
	"crypto/sha1"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pavlo-v-chernykh/keystore-go/v4"
	"software.sslmate.com/src/go-pkcs12"
)

var (
	errDamaged     = errors.New("the file is damaged")
	errKeyPassword = errors.New("cannot decrypt the private key: ssl.key.password is wrong or missing")
)

// recovering calls a library's decoder. Several of them panic on truncated input.
func recovering[T any](decode func() (T, error)) (result T, err error) {
	defer func() {
		if recover() != nil {
			err = errDamaged
		}
	}()
	return decode()
}

// withPassword calls open with Java's reading of a password and, if that fails, with kcat's.
func withPassword[T any](p property, open func(password string) (T, error)) (T, error) {
	return recovering(func() (T, error) {
		result, err := open(p.value)
		if err != nil && p.literal != p.value {
			return open(p.literal)
		}
		return result, err
	})
}

func isJKS(data []byte) bool { return bytes.HasPrefix(data, []byte{0xfe, 0xed, 0xfe, 0xed}) }

// isPKCS12 looks for an ASN.1 sequence that starts with version 3.
func isPKCS12(data []byte) bool {
	return len(data) > 9 && data[0] == 0x30 && bytes.Contains(data[:9], []byte{2, 1, 3, 0x30})
}

// decodeTrustStore returns the certificates of a store in any format. Like x509.CertPool, it skips
// those that Go cannot parse.
func decodeTrustStore(data []byte, password string) (certs []*x509.Certificate, err error) {
	const passwordName = "ssl.truststore.password"
	switch {
	case isJKS(data):
		store, err := openJKS(data, password, passwordName)
		for _, alias := range store.Aliases() {
			if entry, err := store.GetTrustedCertificateEntry(alias); err == nil {
				certs = appendCertificate(certs, entry.Certificate.Content)
			} else if chain, _ := store.GetPrivateKeyEntryCertificateChain(alias); len(chain) > 0 {
				certs = appendCertificate(certs, chain[0].Content)
			}
		}
		return certs, err
	case isPKCS12(data):
		if certs, err = pkcs12.DecodeTrustStore(data, password); err == nil {
			return certs, nil
		}
		if certs, err := pkcs12.DecodeTrustStore(data, ""); err == nil { // as the JDK's cacerts
			return certs, nil
		}
		if _, first, rest, err := pkcs12.DecodeChain(data, password); err == nil { // also the key store
			return append(rest, first), nil
		}
		return nil, pkcs12Error(err, passwordName)
	}
	return pemCertificates(data), nil
}

func appendCertificate(certs []*x509.Certificate, der []byte) []*x509.Certificate {
	if c, err := x509.ParseCertificate(der); err == nil {
		return append(certs, c)
	}
	return certs
}

// jksDigestPrefix is the fixed text that the JKS format hashes between the password and the content.
const jksDigestPrefix = "Mighty Aphrodite"

// openJKS loads a store. Without a password it skips the integrity check, as Java does.
func openJKS(data []byte, password, passwordName string) (keystore.KeyStore, error) {
	store := keystore.New(keystore.WithOrderedAliases(), keystore.WithCaseExactAliases())
	file := bytes.NewReader(data)
	switch err := store.Load(file, jksPassword(password)); {
	case err == nil:
		return store, nil
	case !strings.Contains(err.Error(), "invalid digest"):
		return store, errDamaged
	case strings.ContainsFunc(password, func(r rune) bool { return r > 0xff }):
		return store, errors.New("a JKS password with characters outside Latin-1 is not supported")
	case password != "":
		return store, fmt.Errorf("%s is wrong", passwordName)
	}
	// The library cannot skip the check, so replace the digest that it just read with that of an empty password.
	content := data[:len(data)-file.Len()-sha1.Size]
	digest := sha1.Sum(slices.Concat([]byte(jksDigestPrefix), content))
	return store, store.Load(bytes.NewReader(slices.Concat(content, digest[:])), nil)
}

// jksPassword encodes a password for the library, which takes each byte for a character.
func jksPassword(password string) (latin1 []byte) {
	for _, r := range password {
		latin1 = append(latin1, byte(r))
	}
	return latin1
}

// jksKeyPairs returns every key of a store. The handshake selects one that the broker accepts.
func jksKeyPairs(data []byte, storePassword, keyPassword property) (pairs []tls.Certificate, err error) {
	store, err := withPassword(storePassword, func(password string) (keystore.KeyStore, error) {
		return openJKS(data, password, "ssl.keystore.password")
	})
	if err != nil {
		return nil, err
	}
	for _, alias := range store.Aliases() {
		if !store.IsPrivateKeyEntry(alias) {
			continue
		}
		entry, err := withPassword(keyPassword, func(password string) (keystore.PrivateKeyEntry, error) {
			return store.GetPrivateKeyEntry(alias, jksPassword(password))
		})
		if err != nil {
			return nil, errKeyPassword
		}
		var chain []*x509.Certificate
		for _, c := range entry.CertificateChain {
			chain = appendCertificate(chain, c.Content)
		}
		pair, err := keyPair(parseKey(entry.PrivateKey), chain)
		if err != nil {
			return nil, err
		}
		pairs = append(pairs, pair)
	}
	return pairs, nil
}

func pkcs12KeyPair(data []byte, password string) ([]tls.Certificate, error) {
	key, first, rest, err := pkcs12.DecodeChain(data, password)
	if err != nil {
		if _, err := pkcs12.DecodeTrustStore(data, password); err == nil {
			return nil, nil // Java accepts a key store without keys
		}
		return nil, pkcs12Error(err, "ssl.keystore.password")
	}
	pair, err := keyPair(key, append([]*x509.Certificate{first}, rest...))
	return []tls.Certificate{pair}, err
}

func pkcs12Error(err error, passwordName string) error {
	if errors.Is(err, pkcs12.ErrIncorrectPassword) {
		return fmt.Errorf("%s is wrong or missing", passwordName)
	}
	return fmt.Errorf("%w; convert the store to PEM with openssl pkcs12", err)
}

// keyPair selects the certificate of key and then its issuers. A store may hold them in any order
// and among others, but a broker accepts only a chain.
func keyPair(key crypto.PrivateKey, certs []*x509.Certificate) (tls.Certificate, error) {
	pair := tls.Certificate{PrivateKey: key}
	signer, ok := key.(crypto.Signer)
	if !ok {
		return pair, errors.New("the private key is not a valid RSA, ECDSA or Ed25519 key")
	}
	next := slices.IndexFunc(certs, func(c *x509.Certificate) bool {
		public, ok := c.PublicKey.(interface{ Equal(crypto.PublicKey) bool })
		return ok && public.Equal(signer.Public())
	})
	if next < 0 {
		return pair, errors.New("no certificate matches the private key")
	}
	for next >= 0 {
		last := certs[next]
		pair.Certificate = append(pair.Certificate, last.Raw)
		certs = slices.DeleteFunc(certs, last.Equal)
		next = slices.IndexFunc(certs, func(c *x509.Certificate) bool { return c.Subject.String() == last.Issuer.String() })
	}
	return pair, nil
}
