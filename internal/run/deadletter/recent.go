package deadletter

import (
	"hash/crc32"
	"slices"
	"time"
)

const (
	recentFor       = time.Hour
	maxRecentShapes = 64 // of one generation
	maxParts        = 8  // of a Signature; the last stands for all further ones
)

// Signature stands for the text of an error, and keeps none of it. It is small, because every failing message
// has one. The zero value matches no error.
type Signature struct {
	shape uint32 // the hash of the text without its variable parts
	parts partHashes
}

type partHashes [maxParts]uint16

// SignatureOf divides a text in the same way as a Summary does.
func SignatureOf(text string) Signature {
	text, parts := Divide(text)
	shape := ReplaceParts(text, parts, "\x00", func(int) bool { return true })
	s := Signature{shape: crc32.ChecksumIEEE([]byte(shape)) | 1}
	for i, p := range parts {
		hash := &s.parts[min(i, maxParts-1)]
		*hash = 31**hash + uint16(crc32.ChecksumIEEE([]byte(text[p[0]:p[1]])))
	}
	return s
}

// Recent counts a worker's latest dead letters by error, in bounded memory. As in a Summary, errors that differ
// in an ID are the same, and a few that differ in a status code are not. It keeps one to two hours of letters,
// which only newer ones displace. The zero value is ready to use.
type Recent struct {
	began             time.Duration // of current
	current, previous []*recentShape
}

// recentShape holds the errors that differ only in their variable parts.
type recentShape struct {
	shape    uint32
	all      recentError    // its parts are those of the first error
	varies   [maxParts]bool // for each part, whether a later error differed in it
	variants []recentError  // nil once there are more than MaxVariants
}

type recentError struct {
	parts  partHashes
	count  int
	lastAt time.Duration
}

func (s *recentShape) is(e Signature) bool { return s.shape == e.shape }

func (s *recentShape) variant(e Signature) int {
	return slices.IndexFunc(s.variants, func(v recentError) bool { return v.parts == e.parts })
}

// Add counts a dead letter. now is a reading of a monotonic clock.
func (r *Recent) Add(e Signature, now time.Duration) {
	if e.shape == 0 {
		return
	}
	switch age := now - r.began; {
	case age >= 2*recentFor:
		*r = Recent{began: now}
	case age >= recentFor:
		*r = Recent{began: r.began + recentFor, previous: r.current}
	}
	s := &recentShape{shape: e.shape, all: recentError{parts: e.parts}, variants: []recentError{}}
	if i := slices.IndexFunc(r.current, func(s *recentShape) bool { return s.is(e) }); i >= 0 {
		s = r.current[i]
		r.current = slices.Delete(r.current, i, i+1)
	} else if len(r.current) == maxRecentShapes {
		r.current = slices.Delete(r.current, 0, 1) // the one that was seen longest ago
	}
	r.current = append(r.current, s)
	s.add(e, now)
}

func (s *recentShape) add(e Signature, now time.Duration) {
	s.all.count, s.all.lastAt = s.all.count+1, now
	for i, part := range e.parts {
		s.varies[i] = s.varies[i] || part != s.all.parts[i]
	}
	switch i := s.variant(e); {
	case i >= 0:
		s.variants[i].count, s.variants[i].lastAt = s.variants[i].count+1, now
	case s.variants != nil && len(s.variants) < MaxVariants:
		s.variants = append(s.variants, recentError{e.parts, 1, now})
	default:
		s.variants = nil
	}
}

// Count returns how many dead letters had the error of a message that has been failing since the given time.
// It returns 0 if the last of them came more than an hour before that.
func (r *Recent) Count(e Signature, since time.Duration) (n int) {
	var lastAt time.Duration
	for _, generation := range [][]*recentShape{r.previous, r.current} {
		if i := slices.IndexFunc(generation, func(s *recentShape) bool { return s.is(e) }); i >= 0 {
			same := generation[i].matching(e)
			n, lastAt = n+same.count, max(lastAt, same.lastAt)
		}
	}
	if since-lastAt > recentFor {
		return 0
	}
	return n
}

// matching returns the errors of s that count as the same as e.
func (s *recentShape) matching(e Signature) recentError {
	if s.variants != nil && len(s.variants) < s.all.count { // values repeat, so they are probably not IDs
		if i := s.variant(e); i >= 0 {
			return s.variants[i]
		}
		return recentError{}
	}
	for i, part := range e.parts {
		if !s.varies[i] && part != s.all.parts[i] {
			return recentError{}
		}
	}
	return s.all
}
