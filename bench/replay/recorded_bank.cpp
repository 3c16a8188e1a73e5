// SPDX-License-Identifier: Apache-2.0
#include "bench/replay/recorded_bank.hpp"

#include <fmt/format.h>

#include <array>
#include <cstring>
#include <memory>
#include <vector>

#include "bank.hpp"
#include "base/clock.hpp"
#include "bench/support/fatal.hpp"
#include "bench/support/journal_pump.hpp"
#include "journal/disk/posix_disk.hpp"
#include "lockstep/detail/assert.hpp"
#include "replay/core/recorded_roots.hpp"
#include "replay/core/replay.hpp"
#include "runtime/core/frames.hpp"
#include "runtime/core/runner.hpp"
#include "runtime/sequencer/sequencer.hpp"
#include "runtime/storage/checkpoint_agent.hpp"

namespace lockstep::bench {
namespace {

constexpr std::uint64_t account_count = 10'000;
constexpr std::uint32_t max_batch_bytes = 256U << 10U;

/// Simulates a slow handler with `steps` multiplications, each of which depends on the previous result.
std::uint64_t compute(std::uint64_t value, std::int64_t steps) {
  for (; steps > 0; --steps) {
    value = (value ^ value >> 29U) * 0xBF58476D1CE4E5B9U;
    asm volatile("" : "+r"(value));
  }
  return value;
}

std::int64_t steps_in_2_us() {
  constexpr std::int64_t steps = 100'000;
  std::int64_t best_ns = INT64_MAX;
  for (int round = 0; round < 20; ++round) {
    const std::int64_t started_ns = SystemClock{}.steady_ns();
    compute(1, steps);
    best_ns = std::min(best_ns, SystemClock{}.steady_ns() - started_ns);
  }
  return steps * 2000 / best_ns;
}

/// An actor with CPU-bound handlers. Each handler runs compute() for as many steps as the message's `amount` field.
struct SlowAccount {
  static constexpr auto name = "bench.SlowAccount";
  using Accepts = lockstep::Accepts<bank::Deposit, bank::Transfer>;
  using Receives = lockstep::Receives<bank::Credit>;
  using Sends = lockstep::Sends<bank::Credit>;
  using Schema = bank::DepositBinarySchema;

  std::uint64_t value = 1;

  void on(const bank::Deposit& m, Context& cx) {
    value = compute(value, m.amount());
    cx.reply<bank::Balance>(m.account(), m.amount());
  }
  void on(const bank::Transfer& m, Context& cx) {
    value = compute(value, m.amount());
    cx.send<bank::Credit>(ref<SlowAccount>(m.to()), m.from(), m.to(), m.amount());
    cx.reply<bank::Transferred>(m.from(), m.to(), m.amount());
  }
  void on(const bank::Credit& m, Context&) { value = compute(value, m.amount()); }
};

const Application& application_of(Handlers handlers) {
  return handlers == Handlers::slow ? application<SlowAccount>() : application<bank::Branch>();
}

Genesis genesis_of(Handlers handlers) {
  return {Limits{}, application_of(handlers).digest()};
}

struct Prepared {
  RecordHeader header;
  alignas(16) std::array<std::byte, 80> payload{};
};

/// Encodes one deposit per account, then alternating deposits and transfers. Transfers cause actor-to-actor messages.
std::vector<Prepared> prepare_messages(Handlers handlers) {
  const bool is_slow = handlers == Handlers::slow;
  const std::int64_t deposited = is_slow ? steps_in_2_us() : 100;
  const std::int64_t transferred = is_slow ? deposited : 1;
  std::vector<Prepared> messages(16'384);
  MessageBuilder builder(4096);
  std::uint64_t state = 1;
  const auto random = [&state] {
    state = state * 6364136223846793005U + 1442695040888963407U;
    return state >> 33U;
  };
  for (std::size_t i = 0; i < messages.size(); ++i) {
    const std::uint64_t account = i < account_count ? i : random() % account_count;
    const bool transfer = i >= account_count && i % 2 == 0;
    const auto payload = transfer ? builder.encode<bank::Transfer>(account, random() % account_count, transferred)
                                  : builder.encode<bank::Deposit>(account, deposited);
    LOCKSTEP_ASSERT(payload.size() <= messages[i].payload.size(), "a message must fit the payload buffer");
    std::memcpy(messages[i].payload.data(), payload.data(), payload.size());
    RecordHeader& header = messages[i].header;
    header.length = static_cast<std::uint32_t>(payload.size());
    header.actor_type = name_id(is_slow ? SlowAccount::name : bank::Branch::name);
    header.message_type = transfer ? message_id<bank::Transfer> : message_id<bank::Deposit>;
    header.key = is_slow ? account : account % bank::branches;
    header.session = ephemeral_session(route_id(1, 0, 1));
    header.request = 1;
  }
  return messages;
}

class Recorder {
 public:
  Recorder(const std::string& directory, Handlers handlers)
      : handlers_(handlers),
        recovered_(or_exit(recover(disk_, {.directory = directory}))),
        log_(or_exit(HashLog::open(disk_, directory, recovered_.hard_state.value().cluster_id, 0, 0))),
        writer_(or_exit(JournalWriter::open(disk_, std::move(recovered_), {}, application_of(handlers).schema()))),
        execution_(application_of(handlers), genesis_of(handlers),
                   {.executors = 1, .perimeters = 1, .slabs = 16, .max_batch_bytes = max_batch_bytes}),
        sequencer_(execution_.pool(), {}, {.schema_id = application_of(handlers).schema_id()}),
        journal_(*writer_, execution_.pool(), Durability::write),
        checkpoints_(execution_.collector(), log_, &execution_.pool().written()),
        executor_({.name = "executor", .spin_ns = 100'000}, clock_, nullptr, {&execution_.agent(0)}) {
    sequencer_.add_due(execution_.due(0));
    sequencer_.append_genesis(encode(genesis_of(handlers)), clock_.real_ns());
    executor_.start();
  }

  Recording record(std::uint64_t bytes) {
    const std::vector<Prepared> messages = prepare_messages(handlers_);
    const std::int64_t started_ns = clock_.steady_ns();
    std::uint64_t sent = 0;
    while (writer_->counters().bytes < bytes) {
      const std::int64_t now_ns = clock_.real_ns();
      for (int i = 0; i < sends_per_poll && send(messages[sent % messages.size()], now_ns); ++i) ++sent;
      poll_once();
    }
    while (replied_ < sent) poll_once();
    const double seconds = static_cast<double>(clock_.steady_ns() - started_ns) / 1e9;
    executor_.request_stop();
    executor_.join();
    while (checkpoints_.do_work({}) > 0) {
    }
    BatchPool& pool = execution_.pool();
    while (pool.written().read() < pool.sealed()) journal_.do_work({0, clock_.steady_ns()});
    const std::uint64_t written_bytes = writer_->counters().bytes;
    or_exit(writer_->close());
    LOCKSTEP_ASSERT(replied_ == sent, "every request must get exactly one reply");
    return {handlers_, sent, written_bytes, seconds};
  }

 private:
  static constexpr int sends_per_poll = 256;

  bool send(const Prepared& message, std::int64_t now_ns) {
    std::byte* const space = sequencer_.claim(message.header.length);
    if (space == nullptr) return false;
    std::memcpy(space, message.payload.data(), message.header.length);
    sequencer_.commit(message.header, now_ns);
    return true;
  }

  void poll_once() {
    const Now now{clock_.real_ns(), clock_.steady_ns()};
    sequencer_.do_work(now);
    journal_.do_work(now);
    executor_.notify();
    checkpoints_.do_work(now);
    ByteRing& replies = execution_.replies(0, 0);
    for (auto frame = replies.peek(); !frame.empty(); frame = replies.peek()) {
      ++replied_;
      replies.release();
    }
    replies.flush();
  }

  Handlers handlers_;
  SystemClock clock_;
  PosixDisk disk_;
  Recovered recovered_;
  HashLog log_;
  std::unique_ptr<JournalWriter> writer_;
  Execution execution_;
  Sequencer sequencer_;
  JournalPump journal_;
  CheckpointAgent checkpoints_;
  Runner executor_;
  std::uint64_t replied_ = 0;
};

}  // namespace

Recording record_bank(const std::string& directory, std::uint64_t bytes, Handlers handlers) {
  return std::make_unique<Recorder>(directory, handlers)->record(bytes);
}

double replay_bank(const std::string& directory, std::uint32_t executors, const Recording& recording) {
  SystemClock clock;
  PosixDisk disk;
  RecordedRoots recorded(or_exit(read_hash_log(disk, directory)));
  const std::int64_t started_ns = clock.steady_ns();
  JournalReader reader = or_exit(JournalReader::open(disk, directory));
  Execution execution(application_of(recording.handlers), genesis_of(recording.handlers),
                      {.executors = std::max(executors, 1U), .max_batch_bytes = max_batch_bytes});
  ReplaySettings options;
  options.own_threads = executors != 0;
  options.on_checkpoint = [&](const Checkpoint& checkpoint) { return recorded.compare(checkpoint); };
  const ReplayResult run = or_exit(replay_journal(reader, execution, clock, options));
  const double seconds = static_cast<double>(clock.steady_ns() - started_ns) / 1e9;
  or_exit(recorded.compare_end(run.final_state));
  if (recorded.compared() == 0 || recorded.not_recorded() != 0 || run.handlers < recording.messages)
    fatal(fmt::format("{}: incomplete replay: {} checkpoints compared, {} missing from the hash log, {} handlers run",
                      directory, recorded.compared(), recorded.not_recorded(), run.handlers));
  return seconds;
}

}  // namespace lockstep::bench
