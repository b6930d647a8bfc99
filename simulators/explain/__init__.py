"""Judges `coord explain` by what was really done to a cluster.

The judge compares each incident with what was done. It learns what was done from the simulator's trace,
the committed entries and the members' memory, never from log lines or rules.

    python -m simulators.explain.sim --seeds 0:100 --runs build/explain/seeds

Playing a seed is much slower than judging it, so `--runs` stores it for judging changed rules. Delete the directory
after a change to the node.

The files:

- `runs.py`: plays the plan of the node simulator with a few slow clients: several faults at once, partial faults,
  membership changes, upgrades, restores and failed starts. Every seventh seed ends with a lasting fault.
- `scenes.py`: ends five of nine seeds with a power cut, a large delete, a change of a user, or a store near its quota.
- `holders.py`: runs programs that hold a lock, an election, a job's run or a registration: during the faults, and again
  after them if the seed has no scene. Another client deletes the key, alone, in a transaction or by a range. Or it
  revokes the lease, breaks the lock or revokes the holder's role. Or the holder dies, or ends cleanly. The other client
  may also delete a few keys, compact or set a quota. Both clients use coord's API or etcd's, with or without users.
- `endings.py`: replays the committed entries through the model, to find which write or expiry ended each holding.
- `hosts.py`: adds the lines that `server/` writes in a real process, and saves them on the simulated disk.
- `ground_truth.py`: turns the actions into facts, each with its members and its time.
- `damage.py`: damages logs: raises the log level, cuts the beginning, the middle or the end, drops nodes, and
  duplicates lines. It also cuts excerpts without a start, and takes out what release 1.0 does not log (`NEW_FACTS`).
- `judge.py`: reads each run whole, as its members have kept it, with each damage, with clocks that differ by minutes
  (also with each damage), and mixed with another cluster of the same names. It also reads an excerpt, the logs as 1.0
  would have written them, whole and damaged, and logs and saved events in which members were upgraded at different
  starts.
- `claims.py`: says whether an incident is invented.
- `losses.py`: does so for losses and for actions of clients, and says which of them the logs must reveal.
- `effects.py`: says whether a fault had an effect.

An incident is invented if no fact has its kind, its members and its time, within a second. Each of its intervals needs
such a fact. An incident is also invented if it names the wrong direction of a link, or reports a fault as ongoing after
it has ended. So is one that overstates a stall, a pause of writes or the outage behind a lost lock by more than a
second. So is a boot that did not happen, a wrong length of a power cut, a wrong count of deleted keys, a fast disk that
is called slow, or a mix-up of a cluster and its successor. A fault of a link is named only by an interval. A
`partition` may stand for any fault of the links that it names. `unknown`, `warning` and `error` claim no cause, and
name no fault. Advice, other durations, and changes of members and leaders are not judged.

For locks, services and keys, the judge reads `Incident.facts`, and of the sentences only the counts, revisions and
times. A `lock_lost` or `service_lost` is invented if one of its losses has the wrong name, lease, revision, operation,
actor or holder, or if that holder ended cleanly. A holder's own report needs a session that was really lost. A delete
of keys, a compaction or a change of a quota needs its write and its actor. What an entry says about an expiry must hold
for each of its holders. Each field needs this:

- `why` is `refused`, or `refused_by`: a refusal of that holder. For `refused`, it must come before the holder gave up.
- `why` is `restore`: a restore between the holder's start and the expiry.
- `why` is `outage`: half a TTL without a commit, during or just before the countdown. An outage without a length must
  be in the TTL before the holder gave up.
- `why` is `report`: a holder that gave up for the reason in `detail`.
- `why` is `unknown`, and `lacking` is empty: no refused renewal, unless a log ends before the expiry, or `faulty` names
  the members of an outage after the refusal.
- `faulty`: a fault of each of those members, during the countdown or up to five seconds before it.
- `closed_at_s`: a time between the holder's start and the expiry. Without a fault or a refusal, a client of coord must
  have left by then.
- `other_expiries`: at least that many other expiries within five seconds.
- `closed_on`, `was_renewed`: a line in the logs that says so.

A total must say "at least", or count all such writes. A revision for the last values needs a reservation, and no logged
compaction may have passed it. In an entry with several losses, each write needs its own time.
`tests/cli/commands/monitoring/explain/key_history/` checks the counts and revisions that come from the history.

With whole logs, the judge asks about each loss and each delete of a range, as `--lock`, `--service` and `--key` do. The
answer must have the operation, the holder and the actor, and must name refused renewals as the cause. For a holder that
died without a fault, it must say that the cause is unknown, and may not point to missing lines. Without a fault, it
must also count the other expiries. Compactions and changes of quotas must be among the changes. In each of these cases,
the answer may lack what follows the colon:

- the member that proposed the entry ended before it had applied it, or skipped it with a snapshot: everything.
- the cluster version stores no holders, and the holder is a client of etcd or began during the faults: a delete or a
  revoke, which counts as the holder's own.
- the actor got no answer from that entry: the actor's name and address.
- a lease that was granted during the faults expires without a refusal: the cause.
- the holder gave up before its first refusal, or an outage of half a TTL comes between the expiry and its last refusal
  before it gave up: the refusals.
- a restore comes between the last refusal and the expiry, or a client of coord held the lease during a restore: the
  refusals.
- a holder gave up its session, and revoked the lease before it expired: everything, because its report may not arrive.

A fault had an effect if it cost data, a link, a leader or a member's readiness. A failed start is an effect too, as is
a stop for a successor. So is a stall of an election timeout, and the end of a serving process that started again. A
fault that strikes several members or links at once counts as one. Clones, resets and cuts between members and clients
are played, but need not be named. The simulator has no TLS and no systemd, and its work takes no time. So it imitates
TLS failures with the error texts of real handshakes, and has no overload.

What passes
-----------

The judge fails if an incident is invented, if a question lacks its true answer, or if the whole logs name less than 95
% of the faults. New seeds may reveal more inventions.

Three inventions are known. A stop reads as a death if only its own lines are lost, and no other member saw it: no
number shows that the last lines of a run are missing. In logs of 1.0, two processes read as one if a cut makes their
numbers line up, and no other line reveals the gap. Also in those, old voters that a member replays count as current if
no other log has info lines. Logs whose clocks differ, and that have no measurement, can mislead in more ways. The
report warns of that.

Most misses are a leader's rollback that no member notices, and cuts of two seconds that leave hardly a line.

Real processes
--------------

The tests in `tests/integration/` record their starts, signals and link faults. If `EXPLAIN_RUNS` names a directory,
they store their runs there for `--runs`. `make test-processes` and `make test-nightly` store them below
`build/explain/tests`, so the judge fails no test in CI. `make explain` judges those runs if they are of the current
commit with the same changes to tracked files, and otherwise runs those tests first. If a test fails there, the stage
fails, and its next run judges the logs that the tests have left. `make explain` then plays and judges 300 seeds on two
processes. The soak judges its own logs, and fails on an invention. It then leaves its run for `--runs`. A wipe that is
a step of a restore or a replacement is not a fault. A busy machine really stalls processes and disks, so these runs can
refute only deaths, stops, failed starts, link faults, and full, lost or rolled-back disks.
"""
