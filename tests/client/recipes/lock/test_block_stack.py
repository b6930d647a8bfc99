"""A stack shows a write few blocks, which decide as all of them would."""

import random

import pytest
from attrs import define

from coord.client.block_stack import ALL_KEYS_MAX, BlockStack


@define(eq=False)
class Block:
    session: int = 0
    is_running: bool = True
    needs_own_check: bool = False
    is_buried: bool = False
    visits = 0

    @property
    def counts(self):
        Block.visits += 1
        return self.is_running

    def lose(self):
        self.needs_own_check = True
        if self.is_buried:
            BlockStack.note_trouble()


def stack_of(blocks):
    stack = BlockStack()
    for block in blocks:
        stack = stack.plus(block)
    return stack


def check(stack, blocks):
    running = [block for block in blocks if block.is_running]
    shown = list(stack.to_check())
    assert shown == [block for block in running if block in shown]
    assert shown[-ALL_KEYS_MAX - 1 :] == running[-ALL_KEYS_MAX - 1 :]
    assert {block.session for block in shown} == {block.session for block in running}
    assert {block for block in running if block.needs_own_check} <= set(shown)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(40))
def test_any_changes_in_several_contexts(seed):
    draw = random.Random(seed)
    contexts = [(BlockStack(), [])]
    for _ in range(400):
        at = draw.randrange(len(contexts))
        stack, blocks = contexts[at]
        step = draw.choices(["enter", "leave", "end", "lose", "inherit"], [12, 3, 3, 0.5, 0.2])[0]
        if step == "enter" or not blocks:
            new = Block(draw.choices(range(4), [20, 5, 1, 1])[0], needs_own_check=draw.random() < 0.05)
            contexts[at] = stack.plus(new), [*blocks, new]
        elif step == "inherit":
            contexts.append((stack, blocks))
        elif step == "lose":
            draw.choice(blocks).lose()
        else:
            old = draw.choice([blocks[0], blocks[-1], draw.choice(blocks)])
            old.is_running &= draw.random() < 0.2
            if step == "leave":
                contexts[at] = stack.minus(old), [block for block in blocks if block is not old]
        if draw.random() < 0.5:
            check(*draw.choice(contexts))


@pytest.mark.parametrize("end", [0, -1, -2], ids=["outermost first", "innermost first", "hand over hand"])
def test_the_work_for_a_lock_and_a_write_does_not_grow_with_the_locks(end):
    blocks = [Block() for _ in range(2000)]
    Block.visits = 0
    stack = stack_of(blocks)
    while len(blocks) > 1:
        Block().lose()  # in another context
        old = blocks.pop(end)
        old.is_running = False
        stack = stack.minus(old)
        assert len(stack.to_check()) <= ALL_KEYS_MAX + 3
    assert Block.visits < 2000 * 30


def test_the_first_block_of_a_session_stays_in_view():
    blocks = [Block() for _ in range(50)]
    stack = stack_of(blocks)
    blocks[20].lose()
    assert stack.to_check()[:2] == (blocks[0], blocks[20])


def test_blocks_that_have_ended_elsewhere_do_not_pile_up():
    stack = BlockStack()
    for _ in range(100):
        stack = stack.plus(block := Block())
        block.is_running = False
    assert len(stack._known[0]) == 1


def test_buried_blocks_that_have_ended_elsewhere_do_not_pile_up():
    running = [Block() for _ in range(20)]
    stack = stack_of([Block(), *running])
    for _ in range(500):
        running.append(Block())
        stack = stack.plus(running[-1])
        running.pop(0).is_running = False
    assert len(stack._known[0]) < 50
