package kafka

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/IBM/sarama"

	"github.com/kafka-marshal/marshal/internal/clock"
)

// loginCheckInterval is how often a client looks for another user in its properties file. The manual promises
// that connections change their user within a minute.
const loginCheckInterval = 30 * time.Second

// Login is the credentials of PLAIN or SCRAM.
type Login struct{ User, Password string }

// loginSource supplies the login of a client's connections. It is safe for concurrent use.
type loginSource struct {
	config *sarama.Config         // the application's
	user   atomic.Pointer[string] // of the latest call of read; nil unless it comes from a file
}

// read returns the login for a new SASL session. It may read files.
func (s *loginSource) read() Login {
	configured := Login{s.config.Net.SASL.User, s.config.Net.SASL.Password}
	if !s.canChange() {
		return configured
	}
	f := FileSettingsOf(s.config)
	login, err := f.RenewLogin(configured)
	if f.OnLoginRenewal != nil {
		f.OnLoginRenewal(err)
	}
	s.user.Store(&login.User)
	return login
}

func (s *loginSource) canChange() bool {
	return s.config.Net.SASL.Enable && FileSettingsOf(s.config).RenewLogin != nil
}

// hasReplaced reports, without I/O, whether another user has taken the place of user.
func (s *loginSource) hasReplaced(user string) bool {
	current := s.user.Load()
	return current != nil && *current != user
}

// follow keeps hasReplaced current until ctx ends. Without it, a client that opens no connection would keep its
// user for ever, because by default brokers never end a session.
func (s *loginSource) follow(ctx context.Context) {
	for s.canChange() && clock.Sleep(ctx, loginCheckInterval) {
		s.read()
	}
}
