// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A Simulation is one node in memory: the production executor, a journal and a manual clock. It forms batches by the
/// sequencer's rules, and checks the handlers as they run. TestKit and `explore` both drive it, so a test that
/// `explore` prints repeats the same run. It keeps all its input, so that it can run the input again.
///
/// One of the two runs has its handlers in a Quarantine. With AddressSanitizer it is the first, so that the report
/// precedes the failure of a test's expectation. Otherwise it is the second, so that the test sees a node's results.
///
/// A function throws TestFailure if the snapshot or the recorded journal cannot be used. Not thread-safe.

#include <deque>
#include <functional>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "actors/src/state/upgrade_plan.hpp"
#include "history/history.hpp"
#include "journal/disk/posix_disk.hpp"
#include "lockstep/group_link.hpp"
#include "lockstep/test_kit.hpp"
#include "replay/checks/call_checker.hpp"
#include "replay/checks/hosted_checker.hpp"
#include "replay/checks/invariant_checker.hpp"
#include "replay/checks/quarantine_observer.hpp"
#include "replay/checks/write_checker.hpp"
#include "replay/core/replay_start.hpp"
#include "runtime/core/frames.hpp"
#include "runtime/executor/diagnostics/observers.hpp"
#include "runtime/executor/diagnostics/trap_reporter.hpp"
#include "test_kit/journal_recorder.hpp"
#include "test_kit/memory_journal.hpp"

namespace lockstep {

class Simulation final : private DeliveryObserver {
 public:
  /// The connection that sends all requests.
  static constexpr RouteId client = route_id(0, 0, 1);

  enum class Fault : std::uint8_t {
    invariant,
    untracked_write,
    forbidden_call,
    endless_messages,
    failed_save,
    no_room_to_save,
    other_rebuild,
    lossy_save,
    wrong_undo
  };
  /// Receives what a Simulation does and finds.
  class Listener : public DeliveryObserver, public TrapSink {
   public:
    /// Must empty the ring of replies, if there is one.
    virtual void take_replies() {}
    /// Called after the batch or query that has the fault. May throw. `name` is that of an invariant, or empty.
    virtual void on_fault(Fault fault, const std::string& name, const std::string& text) = 0;

   protected:
    ~Listener() = default;
  };

  /// Loads the initial state, and runs nothing. Uses only the members `replies`, `queries` and `log` of `io`.
  Simulation(const Application& application, const TestKitOptions& options, const InlineReplayer::Options& io = {});
  /// The state between two batches, without the input that led to it.
  struct SavedState {
    Genesis genesis;
    InlineReplayer::SavedState node;
    std::multiset<std::uint32_t> failing_calls;
    std::int64_t now_ns;
    std::uint64_t session;
  };
  /// Continues from save(). The result cannot record a journal or run its input again.
  Simulation(const Application& application, const SavedState& saved);
  Simulation(const Simulation&) = delete;
  Simulation& operator=(const Simulation&) = delete;

  /// Writes all that follows to a new data directory. Call before begin().
  void record_to(const std::string& path, std::uint32_t max_batch_bytes);
  /// Returns null without record_to().
  [[nodiscard]] JournalRecorder* recorder() { return recorder_ ? &*recorder_ : nullptr; }
  /// Runs the first batch of a new journal. The flags turn on the parts of checked mode. Hosted objects are compared
  /// with rebuilt ones only together with `checks_writes`.
  void begin(Listener& listener, bool checks_writes, bool checks_calls, bool checks_hosted);
  /// Runs batches until no upgraded() is due.
  void run_upgrades();

  /// Adds a request to the open batch.
  void add_request(const Address& to, std::uint32_t message_type, std::span<const std::byte> payload,
                   Principal principal, std::uint64_t request);
  /// Does a relay's queries: returns the Deliver that `source`, which is called `from`, has for this group, which is
  /// called `to`. Returns nothing if the Deliver would have no effect.
  [[nodiscard]] std::vector<std::byte> fetch_from(Simulation& source, std::string_view from, std::string_view to);
  /// Adds a Deliver from the group `from` to the open batch. First moves the clock to the source's time, if necessary.
  void add_delivery(std::string_view from, std::span<const std::byte> delivery, std::uint64_t request);
  /// These two functions add a record to the open batch. The following requests belong to the new session.
  std::uint64_t open_session();
  void end_session(std::uint64_t session);
  /// Selects the session of the following requests, which may be 0.
  void use_session(std::uint64_t session) { session_ = session; }
  [[nodiscard]] std::uint64_t session() const { return session_; }
  /// Runs a query, by calling `serve` with it.
  void run_query(const Address& to, std::uint32_t message_type, std::span<const std::byte> payload, Principal principal,
                 const std::function<void(const Delivery&)>& serve);
  /// Calls a function that runs application code outside a batch.
  void run_checked(const std::function<void()>& code);
  /// Makes the next call with this message fail.
  void fail_next_call(std::uint32_t message_type) { failing_calls_.insert(message_type); }

  /// Ends the open batch, which may be empty, and runs it.
  void run_batch() { run(journal_->seal(now_ns_)); }
  /// Calls run_batch() until no actor message is deferred to a later batch. Returns false after a fault.
  bool run_until_delivered();
  /// Advances the clock, and runs a batch whenever a timer or a deferred message is due. Stops early, without changing
  /// the clock further, after `max_deadlines`.
  void advance(std::int64_t by_ns, std::uint64_t max_deadlines = UINT64_MAX);
  /// Runs a batch that saves the hosted objects. Does nothing if none has changed, or if a batch is open.
  void save_objects();
  void skip_time(std::int64_t by_ns) { now_ns_ += by_ns; }
  /// Runs the next batch of TestKitOptions::journal, after passing it to `inspect`.
  void run_recorded(const std::function<void(const BatchView&)>& inspect);

  [[nodiscard]] std::int64_t now_ns() const { return now_ns_; }
  [[nodiscard]] bool has_open_batch() const { return journal_->last_seq() != journal_->end().seq; }
  [[nodiscard]] MemoryJournal& journal() { return *journal_; }
  [[nodiscard]] InlineReplayer& node() { return *node_; }
  [[nodiscard]] std::vector<InvariantCount> invariant_counts() const;
  /// Returns the handler after which an invariant was broken. Its ID is zero for an idle invariant.
  [[nodiscard]] const InvocationInfo& violating_handler() const { return violating_handler_; }

  /// No batch may be open.
  [[nodiscard]] SavedState save() {
    return {journal_->genesis(), node_->save(journal_->end()), failing_calls_, now_ns_, session_};
  }
  /// Writes the state as a snapshot in `directory`, and returns the path of the file.
  [[nodiscard]] std::string save_snapshot(const std::string& directory);
  /// Resolves a position in the recorded journal, like DataDirectory::resolve().
  [[nodiscard]] Position find_recorded(const std::string& position) const;

  struct Finding {
    Fault fault;
    std::string text;
  };
  /// Checks the hosted objects that were used since their last check.
  [[nodiscard]] std::optional<Finding> check_hosted_objects();
  [[nodiscard]] static Fault fault_of(const HostedFinding& finding);

  // These functions return "" if they find nothing, and otherwise a description.

  /// Compares the hashes with the recorded hash log.
  [[nodiscard]] std::string compare_with_recorded();
  /// Runs all batches again, on several executors if the application allows that, and compares the hashes.
  [[nodiscard]] std::string compare_with_rerun();
  /// Searches all memory for an untracked write, because the checks after each handler cover only a part.
  [[nodiscard]] std::string find_untracked_write();

 private:
  struct PastQuery {
    std::size_t batches = 0;  ///< Number of batches that ran before the query.
    Delivery delivery;        ///< Its payload is unset; the bytes are in the next field.
    std::vector<std::byte> payload;
  };

  [[nodiscard]] Result<void> open_recorded(const TestKitOptions& options);
  [[nodiscard]] Result<Position> default_start() const;
  [[nodiscard]] Result<void> open_snapshot(const TestKitOptions& options);
  [[nodiscard]] Result<void> migrate_recorded();
  [[nodiscard]] Result<void> migrate(SnapshotReader& old, const Genesis& genesis, PlanScope scope);
  /// Returns a new replayer that holds the initial state.
  [[nodiscard]] std::unique_ptr<InlineReplayer> start(InlineReplayer::Options options);
  [[nodiscard]] Principal relay_principal() const;
  [[nodiscard]] std::vector<std::byte> query_link(std::string_view group, const link::Receipt* destination);
  void run(const BatchView& batch);
  void check_invariants();
  [[nodiscard]] std::uint64_t oldest_request(std::uint64_t request);
  void require_only_recorded() const;
  [[nodiscard]] std::string explain_difference();
  [[nodiscard]] std::string first_difference(InlineReplayer& one, InlineReplayer& other);
  [[nodiscard]] std::deque<HostedChecker> evict_often(InlineReplayer& replayer) const;
  [[nodiscard]] UntrackedWrite trace_write(UntrackedWrite write);
  [[nodiscard]] UntrackedWrite watch_write(UntrackedWrite write);

  void begin_delivery(const ObservedDelivery& observed) override;
  void end_delivery(const ObservedDelivery& observed, std::span<const std::byte> effects) override;
  void replied(std::uint64_t seq, const EffectHeader& reply) override { listener_->replied(seq, reply); }

  const Application& application_;
  std::optional<MemoryJournal> journal_;
  std::vector<PastQuery> queries_;
  std::vector<Skip> skips_;
  std::multiset<std::uint32_t> failing_calls_;
  std::int64_t now_ns_ = 0;
  std::uint64_t session_ = 0;
  std::uint64_t oldest_request_ = 0;

  PosixDisk disk_;
  std::unique_ptr<History> history_;
  std::optional<DataDirectory> directory_;  // The release of history_ that the test replays.
  ReplayStart start_;
  std::optional<JournalReader> reader_;
  bool is_migrated_ = false;          // Another release has recorded the journal.
  std::size_t recorded_batches_ = 0;  // Number of batches that run_recorded() has run.

  std::unique_ptr<InlineReplayer> node_;
  std::optional<JournalRecorder> recorder_;
  Listener* listener_ = nullptr;
  std::optional<WriteChecker> write_checker_;
  std::optional<CallChecker> call_checker_;
  std::optional<HostedChecker> hosted_checker_;
  std::optional<InvariantChecker> invariants_;
  std::optional<Violation> violation_;
  StringKey violating_key_;
  InvocationInfo violating_handler_;
  bool has_violated_ = false;  // Later batches would only repeat the report.
  bool has_unsafe_handler_ = false;
  std::optional<QuarantineObserver> quarantine_;
};

}  // namespace lockstep
