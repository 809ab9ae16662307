package main

import (
	"context"
	"fmt"
	"strings"

	"github.com/kafka-marshal/marshal/testutil"
)

// serve runs an embedded broker. It has its own process, so that its CPU and memory do not count
// against the clients. It prints its address, and returns when ctx ends.
func serve(ctx context.Context) error {
	c, err := testutil.Start()
	if err != nil {
		return err
	}
	defer c.Close()
	fmt.Println(strings.Join(c.Addrs(), ","))
	<-ctx.Done()
	return nil
}
