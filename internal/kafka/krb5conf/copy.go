package krb5conf

import (
	"errors"
	"os"
	"sync"
)

// copies holds the translations. A sarama.Config names one by its path, can be copied and is never
// closed, so they last as long as the process. Loading the same configuration again adds none.
var copies copyStore

type copyStore struct {
	mu  sync.Mutex
	all []translation
}

type translation struct {
	source, text string
	path         string
	file         *os.File // keeps a file in memory open
}

// sourceOf returns what path was translated from, or path itself.
func (s *copyStore) sourceOf(path string) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, t := range s.all {
		if t.path == path {
			return t.source
		}
	}
	return path
}

// store returns the path of a file that contains text.
func (s *copyStore) store(source, text string) (path string, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, t := range s.all {
		if t.source == source && t.text == text && holds(t.path, text) { // a temporary file may have been removed
			return t.path, nil
		}
	}
	t := translation{source: source, text: text}
	if t.file, t.path, err = memoryFile(text); err != nil {
		if t.path, err = temporaryFile(text); err != nil {
			return "", err
		}
	}
	s.all = append(s.all, t)
	return t.path, nil
}

func holds(path, text string) bool {
	data, err := readFile(path)
	return err == nil && string(data) == text
}

func temporaryFile(text string) (string, error) {
	f, err := os.CreateTemp("", "marshal-krb5-*.conf")
	if err != nil {
		return "", err
	}
	_, err = f.WriteString(text)
	if err = errors.Join(err, f.Close()); err != nil {
		return "", errors.Join(err, os.Remove(f.Name()))
	}
	return f.Name(), nil
}
