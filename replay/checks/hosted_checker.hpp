// SPDX-License-Identifier: Apache-2.0
#pragma once

/// HostedChecker is the part of checked mode that tests hosted objects (lockstep/hosted.hpp). A node saves and rebuilds
/// an object rarely, so the checker does both on copies of the actor. It changes neither the state nor any result of a
/// correct program.
///
/// An actor is checked after each of its first handlers. Later checks become rarer as the actor grows, so the average
/// cost for each handler is constant. Their schedule depends only on the state. Not thread-safe.

#include <cstdint>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <utility>

#include "replay/checks/chained_observer.hpp"
#include "replay/checks/twin_objects.hpp"
#include "runtime/executor/hosted/aside_saver.hpp"

namespace lockstep {

struct HostedFinding {
  enum class Kind : std::uint8_t {
    failed_save,    ///< save() or the constructor has trapped.
    no_room,        ///< A real save has failed, although it succeeded on a copy.
    other_rebuild,  ///< A node that rebuilds the object would diverge.
    lossy_save,     ///< A save and a load change the object, and its class does not declare that.
    wrong_undo,
  };
  Kind kind;
  std::string actor;  ///< Such as `venue.Book/3`.
  std::uint64_t seq;  ///< The journal record that caused the latest handler before the check.
  std::string what;

  [[nodiscard]] std::string text() const;
};

class HostedChecker final : ChainedObserver {
 public:
  struct Options {
    bool hashes = false;                 ///< Computes the results of take_digest().
    bool checks_saves = false;           ///< Saves and loads each object, and runs the checks of TwinObjects.
    bool checks_rebuilds = false;        ///< Compares the saved form of each object with that of a rebuilt one.
    bool evicts = false;                 ///< Makes the next handler use rebuilt and reloaded objects.
    ChainedObserver* watcher = nullptr;  ///< Watches the code that the checks run. Must outlive the checker.
  };

  HostedChecker(HostHandle host, const Options& options) : ChainedObserver(host), options_(options) {}

  /// Checks the actors that have run a handler or a query since their last full check. Call between batches.
  void finish();
  /// Returns a hash of the actor with its current saved forms, or 0 if none was computed for the latest transaction.
  [[nodiscard]] std::uint64_t take_digest(const Address& actor);
  /// Returns the sum of the digests of all actors that have unsaved changes. The hash of the state covers the saved
  /// forms of the others. Call between batches.
  [[nodiscard]] std::uint64_t final_digest();
  /// Returns the error of the first save that has failed to give a digest, or "".
  [[nodiscard]] const std::string& digest_failure() const { return digest_failure_; }
  [[nodiscard]] bool has_finding() const { return finding_.has_value(); }
  /// Returns the first finding. The checker reports no other.
  [[nodiscard]] std::optional<HostedFinding> take_finding() { return std::exchange(finding_, std::nullopt); }

 private:
  void before(const Invocation& invocation) override;
  void settled(const Actor& actor, TrapKind trap, std::span<const StagedTimer> timers) override;
  void before_save(const Actor& actor, const detail::HostedField& field) override;
  void after_save(const Actor& actor, const detail::HostedField& field) override;
  void after_rebuild(const detail::Rebuild& rebuild) override;

  void check(const Actor& actor, bool may_rebuild);
  void run_checks(const Actor& actor, bool may_rebuild);
  [[nodiscard]] std::optional<Result<AsideSaver::Image>> save_rebuilt(const Actor& actor);
  void check_twins(const Actor& actor);
  void evict(const Actor& actor);
  void watch(const Actor& actor, const std::function<void()>& code) const;
  void report_unless_rebuild_differs(HostedFinding::Kind kind, const Actor& actor, std::string what);
  void report(HostedFinding::Kind kind, const Address& actor, std::string what);

  Options options_;
  AsideSaver live_saver_;
  AsideSaver other_saver_;
  TwinObjects twins_;
  std::map<Address, std::uint64_t> digests_;
  std::string digest_failure_;
  std::set<Address> unchecked_;
  std::optional<HostedFinding> finding_;
  bool has_reported_ = false;
  bool is_query_ = false;  // This and the next member describe the latest invocation.
  std::uint64_t seq_ = 0;
};

}  // namespace lockstep
