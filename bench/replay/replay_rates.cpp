// SPDX-License-Identifier: Apache-2.0

// Compares journal replay on 1, 2 and 4 executor threads with the live run that recorded the journal. Also measures the
// cost of periodic state hashes (checkpoints) and snapshot throughput.

#include <fmt/format.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <cstdint>
#include <cstring>
#include <filesystem>
#include <memory>
#include <string>
#include <vector>

#include "bank.hpp"
#include "base/clock.hpp"
#include "bench/actors/in_process.hpp"
#include "bench/replay/ledger_data.hpp"
#include "bench/support/fatal.hpp"
#include "bench/support/journal_pump.hpp"
#include "bench/support/ledger.hpp"
#include "bench/support/machine.hpp"
#include "bench/support/results.hpp"
#include "bench/support/rounds.hpp"
#include "journal/disk/posix_disk.hpp"
#include "lockstep/detail/assert.hpp"
#include "replay/core/recorded_roots.hpp"
#include "replay/core/replay.hpp"
#include "replay/core/replay_start.hpp"
#include "runtime/core/frames.hpp"
#include "runtime/core/runner.hpp"
#include "runtime/memory/shard_memory.hpp"
#include "runtime/sequencer/sequencer.hpp"
#include "runtime/storage/checkpoint_agent.hpp"

namespace lockstep::bench {

// Measures how long state hashing takes for various state sizes and dirty page counts, and its overhead per message.

void measure_checkpoints(double seconds, Results& results);

namespace {

constexpr std::array<std::uint64_t, 4> state_mib{1, 16, 64, 256};
constexpr std::array<std::uint64_t, 4> dirty_per_mille{1, 10, 100, 1000};

/// Actor memory in which every page has been written, split into arenas of at most 16 MiB.
class State {
 public:
  explicit State(std::uint64_t mib) {
    const std::uint64_t arena_mib = std::min<std::uint64_t>(mib, 16);
    for (std::uint64_t i = 0; i < mib / arena_mib; ++i) {
      const std::uint32_t index = memory_.create({1, 0, i}, (arena_mib + 1) << 20U, root_bytes);
      const auto bytes = static_cast<std::uint32_t>(arena_mib << 20U);
      begin_step(index);
      blocks_.push_back({index, arena_.allocate(bytes)});
      arena_.commit();
      for (std::uint32_t at = 0; at < bytes; at += page_bytes) store(blocks_.back(), at);
    }
    pages_ = mib << 20U >> 12U;
    digest_ = memory_.digest();
  }

  /// Writes one word in each of `count` evenly spaced pages and hashes the state. Returns the nanoseconds for both
  /// steps. The writes are timed too, because a commit does most of the hashing.
  double checkpoint(std::uint64_t count) {
    const std::uint64_t pages_of_block = pages_ / blocks_.size();
    const std::int64_t started_ns = clock_.steady_ns();
    for (std::uint64_t i = 0; i < count; ++i) {
      const std::uint64_t page = i * pages_ / count;
      store(blocks_[page / pages_of_block], static_cast<std::uint32_t>(page % pages_of_block * page_bytes));
    }
    const Digest digest = memory_.digest();
    const std::int64_t took_ns = clock_.steady_ns() - started_ns;
    if (digest == digest_) fatal("the state changed but its digest did not");
    digest_ = digest;
    return static_cast<double>(took_ns);
  }

  [[nodiscard]] std::uint64_t pages() const { return pages_; }

 private:
  static constexpr std::uint32_t root_bytes = 16;
  struct Block {
    std::uint32_t arena;
    BlockRef ref;
  };

  void begin_step(std::uint32_t index) {
    memory_.open(index, root_bytes);
    memory_.attach(arena_, index);
    if (!arena_.begin_step(root_bytes)) fatal("the undo log is too small for the actor struct");
  }

  /// Writes one word and commits, as a handler would.
  void store(const Block& block, std::uint32_t at) {
    begin_step(block.arena);
    std::byte* const word = arena_.at(block.ref) + at;
    ++stored_;
    arena_.before_write(word, sizeof stored_);
    std::memcpy(word, &stored_, sizeof stored_);
    arena_.commit();
  }

  SystemClock clock_;
  Arena arena_{1U << 16U};
  ShardMemory memory_{UINT64_MAX, test_hash_secret};
  std::vector<Block> blocks_;
  std::uint64_t pages_ = 0;
  std::uint64_t stored_ = 0;
  Digest digest_;
};

struct Shape {
  std::uint64_t mib;
  std::uint64_t dirty_pages;
};

void measure_states(double seconds, Results& results) {
  std::vector<Shape> shapes;
  std::vector<Case> cases;
  for (const std::uint64_t mib : state_mib) {
    const auto state = std::make_shared<State>(mib);
    for (const std::uint64_t per_mille : dirty_per_mille) {
      const std::uint64_t dirty = std::max<std::uint64_t>(1, state->pages() * per_mille / 1000);
      shapes.push_back({mib, dirty});
      cases.push_back({fmt::format("{} MiB, {} % dirty", mib, static_cast<double>(per_mille) / 10),
                       [state, dirty] { return Sample{state->checkpoint(dirty) / 1000, false}; }});
    }
  }
  const Series series = run_plain_rounds(cases, seconds);
  for (std::size_t i = 0; i < shapes.size(); ++i) {
    results.add({"checkpoint time, one shard, one thread", fmt::format("{} MiB", shapes[i].mib), "dirty pages",
                 static_cast<double>(shapes[i].dirty_pages)},
                "us", series.outcomes[i].in(Regime::one_cpu), Better::lower);
  }
}

/// Compares the cost per message with and without checkpoints (periodic state hashes).
void measure_share(double seconds, Results& results) {
  constexpr double goal_percent = 2;
  struct Load {
    const char* name;
    std::uint64_t accounts;
    std::uint32_t interval;
  };
  constexpr std::array loads{Load{"1,000 accounts, checkpoint every 1,024 messages", 1'000, 1024},
                             Load{"1,000 accounts, no checkpoints", 1'000, 1U << 30U},
                             Load{"1,000,000 accounts, checkpoint every 65,536 messages", 1'000'000, 65'536},
                             Load{"1,000,000 accounts, no checkpoints", 1'000'000, 1U << 30U}};
  std::vector<std::unique_ptr<InProcess>> nodes;
  std::vector<Case> cases;
  for (const Load& load : loads) {
    nodes.push_back(std::make_unique<InProcess>(load.accounts, load.interval, 0));
    cases.push_back({load.name, [node = nodes.back().get()] { return Sample{node->sample(), false}; }});
  }
  const Series series = run_plain_rounds(cases, seconds);
  results.add_series("cost per bank message, single-threaded", "ns", series, Better::lower);
  for (std::size_t i = 0; i < loads.size(); i += 2) {
    const auto with = series.outcomes[i].median(Regime::one_cpu);
    const auto without = series.outcomes[i + 1].median(Regime::one_cpu);
    if (!with || !without) continue;
    const double percent = 100 * (*with - *without) / *with;
    fmt::print("{}: state hashing takes {:.1f} % of the time per message", loads[i].name, percent);
    if (i == 0)
      fmt::print(", goal at most {} %: {}", goal_percent, percent <= goal_percent ? "reached" : "NOT reached");
    fmt::print("\n");
  }
}

}  // namespace

void measure_checkpoints(double seconds, Results& results) {
  measure_states(seconds / 2, results);
  measure_share(seconds / 2, results);
}

// Records and replays a journal of deposits and transfers among 10,000 bank accounts.

enum class Handlers {
  bank,  ///< The bank example.
  slow,  ///< One actor per account, whose handlers compute for about 2 microseconds. A transfer sends a message.
};

struct Recording {
  Handlers handlers = Handlers::bank;
  std::uint64_t messages = 0;  ///< Number of client requests. Messages between actors are not counted.
  std::uint64_t bytes = 0;     ///< Journal size.
  double seconds = 0;          ///< From the first request to the last reply.
};

/// Runs the bank until it has written about `bytes` of journal to the new `directory`. The calling thread orders the
/// pre-encoded requests, writes the journal and reads replies. A second thread runs the actors.
[[nodiscard]] Recording record_bank(const std::string& directory, std::uint64_t bytes, Handlers handlers);

/// Replays the journal with one thread per executor and returns the elapsed seconds. With 0 executors, runs on the
/// calling thread. Exits if a state hash differs from the one recorded in the original run.
[[nodiscard]] double replay_bank(const std::string& directory, std::uint32_t executors, const Recording& recording);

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
    header.requester = Requester::of_connection(route_id(1, 0, 1));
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
                   {.executors = 1, .perimeters = 1, .buffers = 16, .max_batch_bytes = max_batch_bytes}),
        sequencer_(execution_.pool(), {}, {.schema_id = application_of(handlers).schema_id()}),
        journal_(*writer_, execution_.pool(), Durability::write),
        checkpoints_(execution_.collector(), log_, &execution_.pool().durable()),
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
    while (pool.durable().read() < pool.sealed()) journal_.do_work({0, clock_.steady_ns()});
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

namespace {

constexpr double default_mib = 256;
constexpr double mib = 1048576;

double now_s() {
  return static_cast<double>(SystemClock{}.steady_ns()) / 1e9;
}

/// A temporary directory that is removed on destruction.
class Directory {
 public:
  explicit Directory(const char* name)
      : path_(std::filesystem::temp_directory_path() / fmt::format("lockstep-bench-{}-{}", name, getpid())) {}
  ~Directory() { clear(); }
  Directory(const Directory&) = delete;
  Directory& operator=(const Directory&) = delete;

  [[nodiscard]] const std::string& path() const { return path_; }
  void clear() { std::filesystem::remove_all(path_); }

 private:
  std::string path_;
};

/// The samples of one table row.
struct Row {
  std::string name;
  std::vector<double> values = {};
};

void add_rows(Results& results, const std::string& table, const std::string& unit, const std::vector<Row>& rows) {
  for (const Row& row : rows) results.add({table, row.name}, unit, row.values, Better::higher);
}

/// Alternates between recording a new journal and replaying it, so that both run under the same machine conditions.
void measure_replay(double seconds, double journal_mib, Results& results) {
  struct Layout {
    const char* name;
    std::uint32_t executors;
  };
  constexpr std::array shapes{Layout{"replay, single thread", 0}, Layout{"replay, 1 executor", 1},
                              Layout{"replay, 2 executors", 2}, Layout{"replay, 4 executors", 4}};
  std::vector<Row> rows{{"live, 1 executor, journal written"}};
  for (const Layout& shape : shapes) rows.push_back({shape.name});
  Directory directory("replay");
  Recording recording;
  const double started_s = now_s();
  do {
    directory.clear();
    recording = record_bank(directory.path(), static_cast<std::uint64_t>(journal_mib * mib), Handlers::bank);
    const auto messages = static_cast<double>(recording.messages) / 1e6;
    rows.front().values.push_back(messages / recording.seconds);
    for (std::size_t i = 0; i < shapes.size(); ++i)
      rows[i + 1].values.push_back(messages / replay_bank(directory.path(), shapes[i].executors, recording));
  } while (now_s() - started_s < seconds);
  fmt::print(
      "\nbank deposits and transfers: {:.1f} million messages in {:.0f} MiB of journal, read from the page cache\n",
      static_cast<double>(recording.messages) / 1e6, static_cast<double>(recording.bytes) / mib);
  add_rows(results, "replay", "million messages/s", rows);
  for (std::size_t i = 1; i < shapes.size(); ++i) {
    results.add({"replay by executors", "replay", "executors", static_cast<double>(shapes[i].executors)},
                "million messages/s", rows[i + 1].values, Better::higher);
  }
}

/// Compares one and two executors when the handlers take most of the time.
void measure_slow_handlers(double seconds, Results& results) {
  const Directory directory("slow");
  const Recording recording = record_bank(directory.path(), 24U << 20U, Handlers::slow);
  const auto messages = static_cast<double>(recording.messages) / 1e6;
  std::vector<Row> rows{{"1 executor"}, {"2 executors"}};
  const double started_s = now_s();
  while (rows[0].values.size() < 3 || now_s() - started_s < seconds) {
    for (std::uint32_t i = 0; i < 2; ++i)
      rows[i].values.push_back(messages / replay_bank(directory.path(), i + 1, recording));
  }
  add_rows(results, "replay with 2 us handlers", "million messages/s", rows);
}

/// Measures snapshot write and restore rates on the recovery benchmark's data.
void measure_snapshots(double seconds, Results& results) {
  constexpr double journal_mib = 64;
  Directory directory("snapshot");
  std::vector<Row> rows{{"snapshot written and verified"}, {"snapshot read, verified and restored"}};
  const double started_s = now_s();
  do {
    directory.clear();
    const SnapshotWritten written = make_journal(directory.path(), static_cast<std::uint64_t>(journal_mib * mib));
    if (written.bytes == 0) fatal("no snapshot was taken");
    rows[0].values.push_back(static_cast<double>(written.bytes) / mib / written.seconds);
    drop_from_cache(directory.path());
    PosixDisk disk;
    const double before_s = now_s();
    auto start = or_exit(find_replay_start(disk, directory.path(), UINT64_MAX));
    const auto execution = or_exit(start.execution(LedgerNode::application(), LedgerNode::genesis(), {}));
    rows[1].values.push_back(static_cast<double>(written.bytes) / mib / (now_s() - before_s));
  } while (now_s() - started_s < seconds);
  add_rows(results, "256 MiB of state", "MiB/s", rows);
}

int run(const Options& options) {
  fmt::print("{}", describe_machine());
  Results results(options.out);
  measure_replay(options.seconds * 0.4, options.mib == 0 ? default_mib : options.mib, results);
  measure_slow_handlers(options.seconds * 0.1, results);
  measure_checkpoints(options.seconds * 0.3, results);
  measure_snapshots(options.seconds * 0.2, results);
  return 0;
}

}  // namespace
}  // namespace lockstep::bench

int main(int argc, char** argv) {
  return lockstep::bench::run(lockstep::bench::parse_options(
      argc, argv, "Measures replay throughput, checkpoint cost and snapshot throughput. --mib sets the journal size.",
      60));
}
