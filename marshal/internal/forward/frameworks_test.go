package forward

import (
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// These are the pages that PHP 8.2 prints for an uncaught exception, with html_errors on and off.
const (
	phpHTML = "<br />\n<b>Fatal error</b>:  Uncaught Exception: db down in /srv/a.php:1\nStack trace:\n#0 {main}\n" +
		"  thrown in <b>/srv/a.php</b> on line <b>1</b><br />\n"
	phpText = "\nFatal error: Uncaught Exception: db down in /srv/a.php:1\nStack trace:\n#0 {main}\n  thrown in /srv/a.php on line 1\n"
)

func TestWhyAndLogExplainDefaultErrorResponsesOfWebFrameworks(t *testing.T) {
	const aboutTheMessages = `The service accepts most messages, and gives that answer for these\. It should answer 422`
	few := func(a behavior) func(seenRequest) behavior {
		return func(v seenRequest) behavior {
			if v.message%10 == 3 {
				return a
			}
			return behavior{after: 200 * time.Millisecond}
		}
	}
	always := func(a behavior) func(seenRequest) behavior { return func(seenRequest) behavior { return a } }
	const back = "https://user:secret;secret@shop.example/orders/new;jsessionid=secret?token=secret#secret"
	for name, c := range map[string]struct {
		behavior func(seenRequest) behavior
		why, log string // regular expressions
		never    string // a regular expression that must match neither
	}{
		"Rails finds no record": {
			behavior: few(behavior{status: http.StatusNotFound}), never: "(?i)wrong URL|-url",
			why: `error postponed: the service answered 404 .*` + aboutTheMessages, log: `it should answer 422 .*: the service returned 404`,
		},
		"Laravel redirects invalid messages": {
			behavior: few(behavior{status: http.StatusFound, location: back, body: "Redirecting to " + back}), never: "(?i)wrong URL|-url|secret",
			why: aboutTheMessages + `.*-header-file has "Accept: application/json"`,
			log: `Accept: application/json with -header-file: the service returned 302 Found \(Location "https://shop.example/orders/new"\)`,
		},
		"everything is redirected": {
			behavior: always(behavior{status: http.StatusPermanentRedirect, location: "/orders/?key=secret"}), never: "secret|accepts most",
			why: `set -url to the final address`, log: `wrong URL .*Accept.* 308 Permanent Redirect \(Location "/orders/"\)`,
		},
		"Spring Security": {behavior: always(behavior{status: http.StatusUnauthorized}), why: "may have expired.*CSRF", log: "CSRF token: .* 401"},
		"Django":          {behavior: always(behavior{status: http.StatusForbidden}), why: "CSRF", log: "CSRF token: .* 403"},
		"Rails' CSRF":     {behavior: always(behavior{status: http.StatusUnprocessableEntity}), why: "CSRF", log: "CSRF token: .* 422"},
		"Laravel's CSRF":  {behavior: always(behavior{status: 419}), why: "CSRF", log: "CSRF token.* 419"},
		"a panic in Go":   {behavior: always(behavior{hangUp: true}), why: "after a panic, as Go's net/http does, make it answer 500", log: "after a panic.*answer 500"},
		"PHP shows errors": {
			behavior: always(behavior{body: phpHTML}), never: "db down|500 Internal",
			why: `error dependency_down: .*answered 200 OK with PHP's fatal error.*Turn display_errors off`,
			log: `the service returned 200 OK with PHP's fatal error in the page; turn display_errors off`,
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, 60, manyKeys, func(t *testing.T, s *harness) {
				s.forward("first", s.serve(&service{behavior: c.behavior}))
				time.Sleep(15 * time.Second)
				why, log := s.why(), s.logged()
				assert.Regexp(t, c.why, why)
				assert.Regexp(t, c.log, log)
				if c.never != "" {
					assert.NotRegexp(t, c.never, why+log)
				}
			})
		})
	}
}

func TestWhyBlamesURLWhenRouteDisappears(t *testing.T) {
	simulate(t, 300, manyKeys, func(t *testing.T, s *harness) {
		s.forward("first", s.serve(&service{behavior: refuses(http.StatusNotFound, func(v seenRequest) bool { return v.message >= 300 })}))
		s.finish(5 * time.Second)
		s.produce(20)
		time.Sleep(time.Minute)
		assert.Regexp(t, `\Aerror postponed: .*POST requests at -url.*\n\z`, s.why())
		assert.Contains(t, s.logged(), "probably a wrong URL")
		assert.NotContains(t, s.logged(), "accepts most")
	})
}

func TestAcceptHeaderComesOnlyFromHeaderFile(t *testing.T) {
	laravel := func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Accept") == "application/json" {
			w.WriteHeader(http.StatusUnprocessableEntity)
			return
		}
		assert.NotContains(t, r.Header, "Accept")
		http.Redirect(w, r, "/", http.StatusFound)
	}
	assert.Equal(t, "key waits", effect(serve(t, laravel).handle(t.Context(), message(0, "invalid"))))

	file, err := LoadHeaderFile(writeFile(t, "Accept: application/json"))
	require.NoError(t, err)
	assert.Equal(t, "dead letter", effect(serve(t, laravel, func(c *Config) { c.Headers = file }).handle(t.Context(), message(0, "invalid"))))
}
