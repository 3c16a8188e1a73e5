// SPDX-License-Identifier: Apache-2.0
#include "cluster/recovery/start_plan.hpp"

#include <doctest/doctest.h>

#include <functional>
#include <set>
#include <vector>

#include "base/testing/results.hpp"
#include "journal/snapshot/snapshot_install.hpp"
#include "journal/testing/memory_disk.hpp"

namespace lockstep::start_plan_test {

using cluster::Fence;
using enum StartStep;

/// Calls `visit` with every combination of facts.
void for_all_facts(const std::function<void(const StartFacts&)>& visit) {
  std::vector<std::optional<Fence>> fences(1);
  for (const Fence::Cause cause : {Fence::Cause::majority, Fence::Cause::replay})
    for (const Fence::Next next :
         {Fence::Next::wait, Fence::Next::fetch, Fence::Next::load, Fence::Next::resume, Fence::Next::propose})
      fences.emplace_back(Fence{.batch = 64, .cause = cause, .next = next});

  for (const std::optional<Fence>& fence : fences) {
    for (unsigned bits = 0; bits != 1U << 14U; ++bits) {
      const auto bit = [bits](unsigned number) { return (bits >> number & 1U) != 0; };
      StartFacts facts{
          bit(0), bit(1), bit(2), bit(3), bit(4), bit(5) ? 64U : 0U, {.fence = fence, .is_removed = bit(6)}};
      if (bit(7)) facts.journal = {bit(8), bit(9), bit(10)};
      facts.crash_record.wait.is_waiting = bit(11);
      facts.crash_record.crash = {.invocation = {.id = {50, 0, 1}}, .count = bit(12) ? 2U : 1U};
      if (bit(13)) facts.pending_break = {49, 120, 55};
      visit(facts);
    }
  }
}

TEST_CASE("each row of the start table applies to some facts, and none executes a state that it must not") {
  std::set<StartStep> steps;
  for_all_facts([&](const StartFacts& facts) {
    const StartStep step = plan_start(facts).step;
    steps.insert(step);
    CHECK((step == refuse_removed) == facts.member.is_removed);
    if (step != serve && step != retry_replay) return;

    CHECK((facts.journal && !facts.journal->has_gaps && facts.journal->has_start));
    CHECK(facts.is_member == facts.is_configured_as_member);
    CHECK_FALSE((facts.is_member && facts.has_pending_install));
    CHECK((!facts.is_member || facts.crash_record.wait.is_waiting == 0 || facts.journal->is_superseded));
    CHECK((!facts.pending_break.exists() || step == retry_replay));
    CHECK((step == retry_replay) == facts.member.fence.has_value());
    if (step == retry_replay) CHECK((facts.member.fence->cause == Fence::Cause::replay && facts.is_last_build));
  });
  CHECK(steps.size() == std::to_underlying(serve) + 1);
}

TEST_CASE("a start follows an operator's order before it reads the journal, and a pending install before that") {
  StartFacts facts{.is_configured_as_member = true, .is_member = true, .has_pending_install = true};
  facts.member.fence = {.batch = 64, .next = Fence::Next::load};
  CHECK(plan_start(facts).step == install_snapshot);

  facts.has_pending_install = false;
  CHECK(plan_start(facts).step == load_fetched_state);

  facts.member.fence.reset();
  CHECK(plan_start(facts).step == recover_journal);

  facts.journal.emplace();
  CHECK(plan_start(facts).step == serve);
}

TEST_CASE("reading the facts of a start writes nothing, and needs no directory") {
  MemoryDisk disk;
  CHECK(plan_start(must(read_start_facts(disk, "/d", {}, {}))).step == recover_journal);
  CHECK_FALSE(disk.list("/d"));

  REQUIRE(disk.make_directory("/d"));
  disk.put(std::string("/d/") + install_name, {});
  REQUIRE(cluster::store_fence(disk, "/d", {64}));
  const auto names = must(disk.list("/d"));

  const StartFacts facts = must(read_start_facts(disk, "/d", {}, {}));
  CHECK((facts.has_pending_install && facts.member.fence));
  CHECK(must(disk.list("/d")) == names);
}

}  // namespace lockstep::start_plan_test
