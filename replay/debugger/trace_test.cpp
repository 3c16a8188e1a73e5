// SPDX-License-Identifier: Apache-2.0
#include "replay/debugger/trace.hpp"

#include <nlohmann/json.hpp>

#include "base/testing/results.hpp"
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
  const CausalTree truncated = trees({.target = "2", .max_invocations = 2}).at(0);
  CHECK(truncated.is_truncated);
  CHECK(truncated.text(0).ends_with("only the first 2 invocations are shown; raise --max-invocations\n"));
  CHECK(nlohmann::json(truncated).contains("omitted"));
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

  InvocationRecord trapped = trees({"4"}).at(0).root();
  trapped.trap_source = "tally.cpp:7";  // The real one depends on the build's debug information.
  CHECK(trapped.lines() == std::vector<std::string>{"log: total is 205", "TRAP exception: too much; at tally.cpp:7",
                                                    "report the trap to the client"});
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

TEST_CASE_FIXTURE(Traced, "the trace of a record that ran no handler says what the record is") {
  batch(1, Tally::add, 1);
  const std::uint64_t session = journal.add_session_open(5, {}, now_ns);
  journal.add_resolve(ref<Tally>(1).address(), 9, control::Resolution::retry, now_ns);
  journal.add_session_close(session, {}, now_ns);
  seal();
  for (const auto& [seq, text] :
       {std::pair{"3", "seq 3 ran no handler: the record opens or resumes a client session"},
        std::pair{"4", "decision about a stuck handler"}, std::pair{"5", "closes a client"}}) {
    CHECK(trees({seq}).empty());
    CHECK_MESSAGE(summary.note.contains(text), summary.note);
  }
}

TEST_CASE_FIXTURE(Traced, "a target that cannot be traced is rejected with the reason") {
  for (int i = 0; i < 3; ++i) batch(1, Tally::add, 1);
  directory = write();
  const auto check_rejected = [&](const TraceOptions& options, const char* reason) {
    check_error(trace(*directory, program, options, [](const CausalTree&) {}), ErrorCode::usage, reason);
  };
  check_rejected({.target = "2..4", .timer_firings = 1}, "omit --follow-timers");
  check_rejected({"4..2"}, "the range 4..2 ends before it starts");
  check_rejected({"start"}, "use a sequence number from 1 to 4");
  check_rejected({"2.0.9"}, "batch 2 does not contain");
}

}  // namespace lockstep::trace_test
