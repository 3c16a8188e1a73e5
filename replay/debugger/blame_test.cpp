// SPDX-License-Identifier: Apache-2.0
#include "replay/debugger/blame.hpp"

#include "replay/testing/tally_history.hpp"

namespace lockstep::blame_test {

using testing::Tally;

struct Blamed : testing::TallyHistory {
  std::vector<BlameEntry> entries;
  BlameSummary summary;

  std::string changes(const DataDirectory& directory, const char* path, const char* from = "start",
                      const char* to = "end") {
    const BlameOptions options{parse_actor_path(directory.manifest(), path).value(),
                               directory.resolve_before(from).value(), directory.resolve(to).value()};
    std::string text;
    entries.clear();
    const auto receive = [&](const BlameEntry& entry) {
      entries.push_back(entry);
      for (const FieldChange& change : entry.invocation.changes) text += change.text() + "; ";
    };
    summary = blame(directory, program, options, receive).value();
    return text;
  }
};

TEST_CASE_FIXTURE(Blamed, "blame follows a re-created actor and ignores rolled back writes") {
  add(1, Tally::raise, 9);
  add(1, Tally::add, 1);
  add(1, Tally::raise, 9);
  add(1, Tally::add, 2);
  add(1, Tally::add, 0);
  batch(1, Tally::stop);
  batch(1, Tally::add, 3);
  const DataDirectory directory = write();
  CHECK(changes(directory, "tally/1.total") == "total: none -> 1; total: 1 -> 3; total: 3 -> none; total: none -> 3; ");
  CHECK((entries.at(2).invocation.stopped && entries.at(3).invocation.created));
  CHECK(changes(directory, "tally/1", "5", "5") == "total: 1 -> 3; ");
  CHECK(changes(directory, "tally/2").empty());
  CHECK_FALSE(summary.actor_existed);
}

TEST_CASE_FIXTURE(Blamed, "blame names the request or timer behind an actor message") {
  batch(1, Tally::relay, 3);
  batch(3, Tally::arm, 1);
  tick();
  const DataDirectory directory = write({2});
  CHECK(changes(directory, "tally/4.total", "3") == "total: none -> 1; total: 1 -> 2; ");
  CHECK(entries.at(0).invocation.request->seq == 2);
  CHECK(entries.at(0).cause.actor == "tally/1");
  CHECK(entries.at(1).text(9).contains("caused by 4.0.1 tally/3 timer lockstep.testing.Alarm"));
  changes(directory, "tally/3.total");
  CHECK(entries.back().cause.setter == InvocationId{3, 0, 2});
}

TEST_CASE_FIXTURE(Blamed, "blame ends at the last hash that the replay reproduces") {
  for (int i = 0; i < 4; ++i) batch(1, Tally::add, 1);
  for (int i = 0; i < 8; ++i) batch(1, Tally::add_bias);
  const DataDirectory directory = write();
  ++Tally::bias;
  CHECK(changes(directory, "tally/1.total") == "total: none -> 1; total: 1 -> 2; total: 2 -> 3; ");
  CHECK(summary.verification.verdict == Verification::Verdict::diverged);
  CHECK_FALSE(summary.value);
  CHECK_FALSE(summary.are_changes_confirmed());
}

TEST_CASE("blame doubts only the changes after the last recorded hash") {
  BlameSummary summary;
  summary.verification = {.verdict = Verification::Verdict::incomplete, .equal_up_to_batch = 5, .compared = 1};
  summary.last_changed_batch = 5;
  CHECK(summary.are_changes_confirmed());
  summary.last_changed_batch = 6;
  CHECK_FALSE(summary.are_changes_confirmed());
}

}  // namespace lockstep::blame_test
