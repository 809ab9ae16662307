package main

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal"
)

func TestWhyDoesNotReportAKilledMemberAsRunning(t *testing.T) {
	owner, successor := marshal.InstanceState{Status: "alive", Claims: 2}, marshal.InstanceState{Status: "alive"}
	for want, members := range map[string][]marshal.InstanceState{
		"2 running members":             {owner, owner},
		"2 members":                     {owner, successor},
		"1 running member and 1 silent": {{Status: "silent", Claims: 2}, successor},
		"1 running member":              {{Status: "overdue", Claims: 2}, {Status: "parked", Claims: 1}, successor},
	} {
		assert.Equal(t, want, describeMembers(members))
	}
}
