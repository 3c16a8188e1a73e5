// SPDX-License-Identifier: Apache-2.0
#include "replay/debugger/trace.hpp"

#include <nlohmann/json.hpp>

#include "replay/testing/tally_history.hpp"

namespace lockstep::trace_test {

using namespace testing;

struct Traced : TallyHistory {
  std::optional<DataDirectory> directory;
  TraceSummary summary;

  std::vector<CausalTree> trees(const TraceOptions& options) {
    if (!directory) directory = write();
    std::vector<CausalTree> found;
    summary = trace(*directory, program, options, [&](const CausalTree& tree) { found.push_back(tree); }).value();
    return found;
  }
  /// Returns "ID<PARENT" for each invocation.
  std::string shape(const TraceOptions& options) {
    std::string text;
    for (const CausalTree& tree : trees(options)) {
      for (const TracedInvocation& each : tree.invocations)
        text += each.record.id.text() + (each.record.parent ? "<" + each.record.parent->text() : "") + " ";
    }
    return text;
  }
};

TEST_CASE_FIXTURE(Traced, "a trace follows one request's messages into later batches") {
  add(1, Tally::relay, 3);
  batch(1, Tally::relay, 9);
  tick();
  CHECK(shape({"2"}) == "2.0.1 2.0.3<2.0.1 3.0.1<2.0.3 3.0.3<3.0.1 ");
  CHECK(shape({"3.0.2"}) == "3.0.2 3.0.4<3.0.2 ");
  CHECK(trees({"3"}).at(0).pending == 1);
  CHECK(trees({.target = "2", .max_invocations = 2}).at(0).is_truncated);
  CHECK(trees({"1"}).empty());
  CHECK(summary.note.contains("initial configuration"));

  std::map<std::uint64_t, std::vector<double>> flows;
  PerfettoEvents events([&](const nlohmann::json& event) {
    if (event.contains("id")) flows[event["id"]].push_back(event["ts"]);
  });
  for (const CausalTree& tree : trees({"start..end"})) events.add(tree);
  CHECK(flows.size() == 6);
  for (const auto& flow : flows) CHECK(flow.second.at(0) < flow.second.at(1));
}

TEST_CASE_FIXTURE(Traced, "a trace shows timers, log lines and traps") {
  batch(1, Tally::arm, 2);
  tick(4);
  batch(1, Tally::disarm);
  batch(1, Tally::raise, 5);
  CHECK(shape({"2"}) == "2.0.1 ");
  CHECK(shape({"2", 10}) == "2.0.1 4.0.1<2.0.1 4.0.2<4.0.1 6.0.1<2.0.1 6.0.2<6.0.1 ");
  CHECK(shape({"1970-01-01T00:00:03Z"}) == "4.0.1 4.0.2<4.0.1 ");
  CHECK(trees({"3"}).at(0).root().timers_cancelled.at(0).message.json == R"({"tag": 7})");
  CHECK(trees({"4"}).at(0).root().lines() ==
        std::vector<std::string>{"log: total is 205", "TRAP exception: too much", "report the trap to the client"});
}

TEST_CASE_FIXTURE(Traced, "a trace follows a failed call until its outcome handler commits") {
  send<Purse, Deposit>(1, 3U, 50);
  send<Purse, Do>(1, std::to_underlying(PayFault::failed_throws), 2U, 10U, "");
  seal();
  tick(3);
  CHECK(shape({"3"}) == "2.0.2 2.0.3<2.0.2 3.0.1<2.0.3 4.0.1<3.0.1 ");
  const CausalTree tree = trees({"3"}).at(0);
  CHECK(tree.invocations.at(1).record.trap == TrapKind::no_actor);
  CHECK(tree.invocations.back().record.heading() == "4.0.1 purse/1 failed lockstep.testing.Pass (no_actor)");
  CHECK(tree.pending == 0);
}

TEST_CASE_FIXTURE(Traced, "a trace is withheld if the next recorded hash differs") {
  batch(1, Tally::add_bias);
  batch(1, Tally::add, 1);
  CHECK(trees({"2"}).size() == 1);
  ++Tally::bias;
  CHECK(trees({"2"}).empty());
  CHECK(trees({.target = "2", .ignore_mismatch = true}).size() == 1);
  CHECK(summary.verification.verdict == Verification::Verdict::diverged);
}

}  // namespace lockstep::trace_test
