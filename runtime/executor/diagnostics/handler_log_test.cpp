// SPDX-License-Identifier: Apache-2.0
// Tests for Context::log().
#include <doctest/doctest.h>

#include <stdexcept>
#include <string>
#include <vector>

#include "lockstep/actor.hpp"
#include "lockstep/application.hpp"
#include "lockstep/detail/encode.hpp"
#include "runtime/core/frames.hpp"
#include "test_kit/inline_replayer.hpp"
#include "test_kit/memory_journal.hpp"
#include "test_messages_generated.h"

namespace lockstep::handler_log_test {

/// Counts how often it is formatted.
struct Counted {
  std::int64_t* count;
};

}  // namespace lockstep::handler_log_test

template <>
struct fmt::formatter<lockstep::handler_log_test::Counted> : fmt::formatter<std::int64_t> {
  auto format(const lockstep::handler_log_test::Counted& counted, fmt::format_context& out) const {
    return fmt::formatter<std::int64_t>::format(++*counted.count, out);
  }
};

namespace lockstep::handler_log_test {

using namespace testing;

/// Logs every message. The withdrawal handler throws after logging.
struct Talker {
  static constexpr auto name = "talker";
  using Accepts = lockstep::Accepts<Deposit, Withdraw, Pass>;
  using Sends = lockstep::Sends<Pass>;

  std::int64_t total = 0;

  void on(const Deposit& m, Context& cx) {
    total += m.amount();
    cx.log("has {}", total);
    if (m.amount() == 7) cx.send<Pass>(ref<Talker>(m.account() + 1), 1U, m.account(), 0U);
  }
  void on(const Withdraw& m, Context& cx) {
    total -= m.amount();
    cx.log("has {}", total);
    throw std::runtime_error("injected failure");
  }
  void on(const Pass& m, Context& cx) { cx.log("heard of {}", m.a()); }
};

/// Logs client-supplied text, or uses an invalid format.
struct Writer {
  static constexpr auto name = "writer";
  using Accepts = lockstep::Accepts<Do>;
  std::int64_t formatted = 0;
  void on(const Do& m, Context& cx) {
    if (m.op() == 2) cx.log("{}", Counted{&formatted});
    if (m.op() == 0) cx.log("{}", m.text()->string_view());
    if (m.op() == 1) cx.log("{:{}}", 1, -static_cast<int>(m.a()));  // Formatting throws.
    cx.reply<Done>(0U, 0U, 0U);
  }
};

struct Lines final : LogSink {
  void write(std::string_view line) override { all.emplace_back(line); }
  std::vector<std::string> all;
};

/// Builds one batch of requests. Their sequence numbers start at 2, because record 1 holds the genesis settings.
class History {
 public:
  explicit History(const Application& application)
      : application_(application), history_(Genesis({}, application.digest()), 0, 0), builder_(8192) {}

  template <class M, class A, class... Args>
  void add(Ref<A> to, const Args&... fields) {
    history_.add({.target = to.address(),
                  .message_type = message_id<M>,
                  .requester = Requester::of_connection(route_id(0, 0, 1))},
                 builder_.encode<M>(fields...), 0);
  }
  /// Replays the journal and returns the final checkpoint.
  Checkpoint run(LogSink* sink) {
    if (!sealed_) history_.seal(0);
    sealed_ = true;
    InlineReplayer replica(application_, history_.genesis(), {.executors = 1, .log = sink});
    for (std::size_t i = 0; i < history_.size(); ++i) replica.run(history_.batch(i));
    return replica.end();
  }

 private:
  const Application& application_;
  MemoryJournal history_;
  MessageBuilder builder_;
  bool sealed_ = false;
};

TEST_CASE("log lines start with the original request's sequence number and the actor, even for forwarded messages") {
  History history(application<Talker>());
  history.add<Deposit>(ref<Talker>(3), 3U, 5);
  history.add<Deposit>(ref<Talker>(4), 4U, 7);
  Lines lines;
  history.run(&lines);
  const std::vector<std::string> expected{"2 talker/3 has 5\n", "3 talker/4 has 7\n", "3 talker/5 heard of 4\n"};
  CHECK(lines.all == expected);
}

TEST_CASE("a failed handler's log lines are kept and followed by a line that reports the rollback") {
  History history(application<Talker>());
  history.add<Deposit>(ref<Talker>(3), 3U, 5);
  history.add<Withdraw>(ref<Talker>(3), 3U, 2);
  history.add<Deposit>(ref<Talker>(3), 3U, 1);
  Lines lines;
  history.run(&lines);
  const std::vector<std::string> expected{
      "2 talker/3 has 5\n", "3 talker/3 has 3\n",
      "3 talker/3 trap exception in lockstep.testing.Withdraw: uncaught exception: injected failure\n",
      "4 talker/3 has 6\n"};
  CHECK(lines.all == expected);
}

TEST_CASE("logging does not affect state or effects, even if formatting fails") {
  History history(application<Writer>());
  history.add<Do>(ref<Writer>(1), 0U, 0U, 0U, "text");
  history.add<Do>(ref<Writer>(1), 1U, 5U, 0U, "");
  Lines lines;
  CHECK(history.run(&lines) == history.run(nullptr));
  const std::vector<std::string> expected{"2 writer/1 text\n", "3 writer/1 (formatting failed)\n"};
  CHECK(lines.all == expected);
}

TEST_CASE("a formatter that changes the state does so with and without a log") {
  History history(application<Writer>());
  history.add<Do>(ref<Writer>(1), 2U, 0U, 0U, "");
  Lines lines;
  CHECK(history.run(&lines) == history.run(nullptr));
  CHECK(lines.all == std::vector<std::string>{"2 writer/1 1\n"});
}

TEST_CASE("long log lines are truncated and control characters are replaced") {
  History history(application<Writer>());
  history.add<Do>(ref<Writer>(1), 0U, 0U, 0U, "one\n2 writer/1 two\t\x1b[31mred");
  history.add<Do>(ref<Writer>(1), 0U, 0U, 0U, std::string(max_log_line_bytes, 'x'));
  history.add<Do>(ref<Writer>(1), 0U, 0U, 0U,
                  std::string(max_log_line_bytes - 1 - std::string("4 writer/1 ").size(), 'y'));
  Lines lines;
  history.run(&lines);
  REQUIRE(lines.all.size() == 3);
  CHECK(lines.all[0] == "2 writer/1 one 2 writer/1 two  [31mred\n");
  CHECK(lines.all[1].size() == max_log_line_bytes);
  CHECK(lines.all[1].ends_with("xxx...\n"));
  CHECK(lines.all[2].size() == max_log_line_bytes);
  CHECK(lines.all[2].ends_with("yyyyyy\n"));
}

}  // namespace lockstep::handler_log_test
