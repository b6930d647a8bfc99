"""A model of the protocol for disk rollbacks, and a search of all its states.

`make model` visits every state of the model, breadth first. It uses the product's `VoteGuard`, `check_hello` and
`recheck_hello`. Elections, appends and `Rejoin` are reimplemented as single steps. The scenarios in
`simulators/nodes/scenarios/rollbacks.py` test those parts in whole nodes.

The model has three members. Its steps come in any order, which covers all start orders and delays. It checks:

- No member commits an entry in the place of an acknowledged one. No term has two leaders. No leader can confirm a read
  that misses an acknowledged write.
- No member with an intact disk is refused.
- From every state, members that all run and reach each other end up with one leader and one log.

It assumes what the guarantee assumes. Some disk still has every acknowledged write. A rolled-back member stops waiting
only when the others have reported the writes and the terms that it forgot.

The searches, with their numbers of entries:

- `one-disk` (2): a disk is copied and rolled back, each at any time.
- `one-disk-twice` (1): the same copy is restored twice.
- `two-disks-at-once` (1): two disks are copied at any times, and rolled back together.
- `two-disks` (1): two disks are copied at the beginning, and rolled back at any times.
- `one-disk-and-a-wiped-one` (1): another disk is emptied after the rollback.
- `one-disk-and-a-restart`, `one-disk-and-a-late-hello` (1): the copy is from the beginning.
- `late-hello` (1): no disk is touched; one member restarts.
- `grown`, `grown-and-two-disks` (2, 1): the cluster begins with one member, and the copies can be from then.

An entry is an election, a write or a publication. Every state also checks who could win the next election, and the
check for recovery adds as many entries as it needs. `--more 1` allows one more in each search.

`--fault` plants one of five faults. The search then prints the shortest path to a failure:

    python -m simulators.disks.search grown --fault does-not-listen

The faults, where the steps are those of docs/internals/disk_rollback.md:

- `index-alone`: positions are compared by index, and the leader keeps `match`.
- `stale-evidence`: a late hello counts as proof.
- `confirms-at-once`: step 1 holds back only votes.
- `does-not-listen`: step 1 waits only for known voters.
- `never-counts-again`: there is no step 5.

The model does not cover five members, learners, snapshots, removals or older releases. `python -m simulators.nodes.sim
--rollbacks` draws runs with the first four.
"""
