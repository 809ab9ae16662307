package sim

import (
	"github.com/kafka-marshal/marshal/internal/protocol/extension"
	"github.com/kafka-marshal/marshal/internal/protocol/member"
)

// publishConditions reports each partition with messages in flight as stalled, in a quarter of the
// runs. Conditions are for display only, but their records must not break any invariant.
func (a *agent) publishConditions(now member.Now) {
	if a.stopped || a.sim.cfg.Seed%4 != 3 {
		return
	}
	var conditions []extension.Condition
	for _, c := range a.claims {
		for _, r := range c.parts {
			if len(r.inFlight) > 0 {
				conditions = append(conditions, extension.Condition{
					Key: r.part.key, Epoch: c.epoch, Kind: extension.ConditionStalled, Offset: r.win.Position(),
				})
			}
		}
	}
	if d, due := a.conditions.Next(a.p.log.Extension(), a.id, extension.NewConditionReport(conditions), now.Mono); due {
		a.handle(a.m.Publish(d, now))
	}
}
