package clientconfig

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func fetchToken(t *testing.T, text string) (*sarama.AccessToken, error) {
	t.Helper()
	provider := mustParse(t, oauth+text).Sarama.Net.SASL.TokenProvider
	got, err := provider.Token()
	assert.NotContains(t, fmt.Sprintf("%v %+v %#[2]v", err, provider), secret)
	return got, err
}

func TestOAuthTokenIsFetchedWithClientCredentials(t *testing.T) {
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		switch id, password, _ := r.BasicAuth(); {
		case r.URL.Path == "/moved":
			http.Redirect(w, r, "/", http.StatusTemporaryRedirect)
		case r.URL.Path == "/junk":
			fmt.Fprint(w, secret)
		case id != "id" || password != "hunter2+/" || r.FormValue("scope") != "a b" || r.FormValue("grant_type") != "client_credentials":
			w.WriteHeader(http.StatusUnauthorized)
			fmt.Fprint(w, `{"error":"invalid_client","error_description":"hunter2"}`)
		default:
			fmt.Fprint(w, `{"access_token":"hunter2","expires_in":60}`)
		}
	}))
	defer server.Close()
	ca := tempFile(t, string(server.Certificate().Raw))
	endpoint := "\nsasl.oauthbearer.token.endpoint.url=" + server.URL
	kcat := "sasl.oauthbearer.method=oidc\nsasl.oauthbearer.client.id=id\nsasl.oauthbearer.client.secret=hunter2+/\n" +
		"sasl.oauthbearer.scope=a b\nsasl.oauthbearer.extensions=logicalCluster=c\nhttps.ca.location=" + ca + endpoint
	for _, text := range []string{
		kcat,
		module + "clientId='id' clientSecret='hunter2+/' scope='a b' extension_logicalCluster='c' \\\n ssl.truststore.location='" + ca + "';" + endpoint,
		module + "oauth.client.id=id \\\n oauth.client.secret='hunter2+/' oauth.scope='a b' oauth.sasl.extension.logicalCluster=c " +
			"oauth.ssl.truststore.location='" + ca + "' oauth.token.endpoint.uri='" + server.URL + "' ;",
	} {
		got, err := fetchToken(t, text)
		require.NoError(t, err, text)
		assert.Equal(t, &sarama.AccessToken{Token: secret, Extensions: map[string]string{"logicalCluster": "c"}}, got)
	}
	for suffix, cause := range map[string]string{
		"/moved": "HTTP 307", "/junk": "no valid response", "?key=hunter2\nhttps.ca.location=": "check https.ca.location",
		"\nsasl.oauthbearer.client.id=other": "HTTP 401 Unauthorized (invalid_client)",
	} {
		_, err := fetchToken(t, kcat+suffix)
		assert.ErrorContains(t, err, cause)
	}
}

func TestOAuthTokenIsReadFromACommandOrFile(t *testing.T) {
	for _, text := range []string{
		tokenCommand + "=echo hunter2\nsasl.mechanism=AWS_MSK_IAM",
		tokenCommand + `=printf '{"access_token":"hunter2","expires_in":900}\n' | cat`,
		"sasl.oauthbearer.token.endpoint.url=file://" + tempFile(t, "hunter2\n"),
	} {
		got, err := fetchToken(t, text)
		require.NoError(t, err, text)
		assert.Equal(t, secret, got.Token)
	}
	for command, cause := range map[string]string{
		"echo hunter2; echo hunter2 >&2; exit 3": "exit status 3", "/missing/hunter2": "not found",
		"echo token: hunter2": "expected only a token", "true": "expected only a token", "yes hunter2": "more than 256 KiB",
	} {
		_, err := fetchToken(t, tokenCommand+"="+command)
		assert.ErrorContains(t, err, cause, command)
	}
}

func TestOAuthTokenExpiryComesFromTheJWTOrExpiresIn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		jwt := "e30." + base64.RawURLEncoding.EncodeToString(fmt.Appendf(nil, `{"exp":%d}`, time.Now().Unix()+60)) + "."
		for _, text := range []string{jwt, `{"token":"x","expires_in":"60"}`, `{"access_token":"` + jwt + `","expires_in":90}`} {
			got, err := parseToken([]byte(text))
			require.NoError(t, err)
			assert.Equal(t, time.Minute, time.Until(got.expiry), text)
		}
	})
}

func TestOAuthTokenCacheRefreshesAndOutlastsAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var issued atomic.Int32
		var down atomic.Bool
		cache := &tokenCache{source: func(ctx context.Context) (token, error) {
			if down.Load() {
				<-ctx.Done()
				return token{}, errors.New("down")
			}
			time.Sleep(time.Millisecond)
			return token{fmt.Sprint(issued.Add(1)), time.Now().Add(100 * time.Second)}, nil
		}}
		expect := func(after time.Duration, want string) {
			time.Sleep(after)
			start := time.Now()
			var connections sync.WaitGroup
			for range 3 {
				connections.Go(func() {
					if got, err := cache.Token(); assert.NoError(t, err) {
						assert.Equal(t, want, got.Token)
					}
				})
			}
			connections.Wait()
			assert.LessOrEqual(t, time.Since(start), refreshWait)
		}
		expect(0, "1")
		expect(70*time.Second, "1")
		expect(10*time.Second, "2")
		down.Store(true)
		expect(80*time.Second, "2")
		expect(tokenTimeout, "2")
		time.Sleep(time.Minute)
		_, err := cache.Token()
		assert.EqualError(t, err, "down")
		down.Store(false)
		expect(tokenPause, "3")
	})
}
