"""The model of `--auto-rejoin`: three hosts found a cluster, and lose their disks.

`make model` visits every state. The model uses the product's `replace`, `next_voter`, `check_hello` and the decisions
of the empty node. Elections and appends are single steps. It checks:

- No member commits an entry in the place of an acknowledged one, and none is elected without it. So no second cluster
  begins while a disk has the first.
- No replaced member counts in a quorum while its log is empty, and none is replaced because of a stale answer.
- All hosts end up as voters with one log, unless a disk was lost that a quorum needed.

The searches:

- `lost-disk`: a leader or a follower loses its disk, at any time.
- `lost-twice`: it loses the next one too, and an answer is late.
- `lost-disk-returns`: the first disk comes back, at any time.
- `all-lost`: all three are lost, each at any time, and the first comes back.
- `lost-at-founding`, `two-lost-at-founding`: the hosts begin empty.

`--fault` plants `majority-founds`, `votes-at-once`, `takes-id-early` or `stale-evidence`.

The model has no snapshots, no later members and no disk rollbacks. The node simulator draws lost disks together with
these, with users, restores and older releases, and with crashes at each step.
"""
