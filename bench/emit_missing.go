//go:build noemit

package main

import (
	"context"
	"errors"
)

// .ci/bench sets the tag noemit to measure a release that has no Message.Emit.
const hasEmit = false

func marshalOnce(context.Context, *keyedSink) error { return errors.ErrUnsupported }
func marshalEmit(context.Context, *keyedSink) error { return errors.ErrUnsupported }
func marshalZstd(context.Context, *keyedSink) error { return errors.ErrUnsupported }
