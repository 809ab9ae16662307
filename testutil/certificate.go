package testutil

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"time"
)

// Authority is a certificate authority for brokers and clients on this machine.
type Authority struct{ signer tls.Certificate }

// Names of the files that Save writes.
const (
	caFile    = "ca.pem"
	caKeyFile = "ca-key.pem"
)

const day = 24 * time.Hour

// NewAuthority creates an Authority that is valid for a year.
func NewAuthority() (*Authority, error) {
	now := time.Now()
	signer, err := sign(&x509.Certificate{
		Subject: pkix.Name{CommonName: "tests"}, NotBefore: now.Add(-time.Hour), NotAfter: now.Add(365 * day),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}, nil)
	if err != nil {
		return nil, fmt.Errorf("create a certificate authority: %w", err)
	}
	return &Authority{signer}, nil
}

// LoadAuthority reads the Authority that Save wrote to dir.
func LoadAuthority(dir string) (*Authority, error) {
	signer, err := tls.LoadX509KeyPair(filepath.Join(dir, caFile), filepath.Join(dir, caKeyFile))
	if err != nil {
		return nil, fmt.Errorf("load the certificate authority: %w", err)
	}
	return &Authority{signer}, nil
}

// Save writes the authority's certificate (ca.pem) and private key (ca-key.pem) to dir.
func (a *Authority) Save(dir string) error {
	a.mustBeReal()
	if err := writePEM(filepath.Join(dir, caFile), &pem.Block{Type: "CERTIFICATE", Bytes: a.signer.Certificate[0]}); err != nil {
		return err
	}
	key, err := keyBlock(a.signer)
	if err != nil {
		return err
	}
	return writePEM(filepath.Join(dir, caKeyFile), key)
}

// Pool returns a certificate pool that trusts the authority.
func (a *Authority) Pool() *x509.CertPool {
	a.mustBeReal()
	pool := x509.NewCertPool()
	pool.AddCert(a.signer.Leaf)
	return pool
}

// Issue creates a certificate with the given common name. A client can use it, and so can a server
// at localhost, 127.0.0.1 or ::1. The certificate is valid for the 24 hours before end. To get an
// expired certificate, pass a time in the past.
func (a *Authority) Issue(name string, end time.Time) (tls.Certificate, error) {
	c, err := sign(&x509.Certificate{
		Subject: pkix.Name{CommonName: name}, NotBefore: end.Add(-day), NotAfter: end,
		DNSNames: []string{"localhost"}, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1), net.IPv6loopback},
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}, &a.signer)
	if err != nil {
		return c, fmt.Errorf("create a certificate for %s: %w", name, err)
	}
	return c, nil
}

// SaveCertificate writes a private key and its certificate to one PEM file for a Kafka broker.
func SaveCertificate(file string, c tls.Certificate) error {
	key, err := keyBlock(c)
	if err != nil {
		return err
	}
	return writePEM(file, key, &pem.Block{Type: "CERTIFICATE", Bytes: c.Certificate[0]})
}

// sign creates a private key and a certificate for it. The certificate is signed by issuer, or is
// self-signed if issuer is nil.
func sign(c *x509.Certificate, issuer *tls.Certificate) (tls.Certificate, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return tls.Certificate{}, err
	}
	if c.SerialNumber, err = rand.Int(rand.Reader, big.NewInt(1<<62)); err != nil {
		return tls.Certificate{}, err
	}
	parent, signer := c, any(key)
	if issuer != nil {
		parent, signer = issuer.Leaf, issuer.PrivateKey
	}
	der, err := x509.CreateCertificate(rand.Reader, c, parent, &key.PublicKey, signer)
	if err != nil {
		return tls.Certificate{}, err
	}
	leaf, err := x509.ParseCertificate(der)
	if err != nil {
		return tls.Certificate{}, err
	}
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key, Leaf: leaf}, nil
}

func keyBlock(c tls.Certificate) (*pem.Block, error) {
	der, err := x509.MarshalPKCS8PrivateKey(c.PrivateKey)
	if err != nil {
		return nil, fmt.Errorf("write a private key: %w", err)
	}
	return &pem.Block{Type: "PRIVATE KEY", Bytes: der}, nil
}

func writePEM(file string, blocks ...*pem.Block) error {
	var all []byte
	for _, b := range blocks {
		all = append(all, pem.EncodeToMemory(b)...)
	}
	return os.WriteFile(file, all, 0o600)
}
