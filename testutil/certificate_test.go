package testutil

import (
	"crypto/x509"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestCertificateAuthoritySurvivesSaveAndLoad(t *testing.T) {
	dir := t.TempDir()
	_, err := LoadAuthority(dir)
	require.ErrorIs(t, err, os.ErrNotExist)

	saved, err := NewAuthority()
	require.NoError(t, err)
	require.NoError(t, saved.Save(dir))
	loaded, err := LoadAuthority(dir)
	require.NoError(t, err)
	issued, err := loaded.Issue("worker", time.Now().Add(time.Hour))
	require.NoError(t, err)
	leaf, err := x509.ParseCertificate(issued.Certificate[0])
	require.NoError(t, err)
	_, err = leaf.Verify(x509.VerifyOptions{Roots: saved.Pool(), KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}})
	require.NoError(t, err)
}
