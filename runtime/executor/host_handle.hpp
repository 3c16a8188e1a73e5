// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Gives the server, the replay tools and the tests access to an ActorHost without its definition, so that a change to
/// one of its parts does not recompile them. A handle is as cheap to copy as a pointer.
///
/// Unless it has a comment, each function calls the one of the same name in ActorHost or in one of its parts, and has
/// its thread rules.

#include <cstdint>
#include <optional>
#include <set>
#include <span>
#include <string>
#include <vector>

#include "base/error.hpp"
#include "journal/format/invocation_id.hpp"
#include "lockstep/address.hpp"
#include "lockstep/application.hpp"
#include "lockstep/detail/delivery.hpp"
#include "lockstep/detail/effects.hpp"
#include "runtime/executor/maintenance/compaction_receipt.hpp"
#include "runtime/executor/shard.hpp"

namespace lockstep {

class ActorHost;
class ActorMetrics;
class EvidenceRecorder;
class HandlerEnvironment;
class InvocationObserver;
class LogSink;
class MetricSums;
class StuckHandlers;
class TrapReporter;
struct Participant;

class HostHandle {
 public:
  explicit HostHandle(ActorHost& host) : host_(&host) {}

  /// Returns the host itself, for code that builds or changes its state.
  [[nodiscard]] ActorHost& get() const { return *host_; }

  // The actors.
  [[nodiscard]] const Application& application() const;
  [[nodiscard]] Actor* find(const Address& address) const;
  [[nodiscard]] std::uint64_t actor_count() const;
  [[nodiscard]] std::span<const std::uint32_t> owned() const;
  [[nodiscard]] Shard& shard(std::uint32_t number) const;
  [[nodiscard]] Shard& shard_of(const ShortAddress& address) const;
  /// Returns true if an ActorLoader supplies the actors that the host lacks.
  [[nodiscard]] bool loads_lazily() const;

  // The handlers.
  void observe_invocations(InvocationObserver* observer) const;
  [[nodiscard]] InvocationObserver* invocation_observer() const;
  void log_to(LogSink* sink) const;
  [[nodiscard]] HandlerEnvironment& environment() const;
  [[nodiscard]] EffectStage& stage() const;
  [[nodiscard]] std::span<Participant* const> participants() const;

  // Hosted objects.
  /// Returns the actors whose objects have unsaved changes, in ascending order.
  [[nodiscard]] std::vector<Address> unsaved_actors() const;
  Result<void> save_objects(const Address& address, std::uint64_t batch) const;
  /// See HostedObjects::accept_differences().
  void accept_rebuild_differences() const;

  // Monitoring.
  /// Tells the metrics and the hosted objects that the replay at startup is over.
  void start_serving() const;
  [[nodiscard]] ActorMetrics& metrics() const;
  [[nodiscard]] const MetricSums& metric_sums() const;
  [[nodiscard]] TrapReporter& traps() const;
  [[nodiscard]] std::string source_of_skip(const InvocationId& id, const Delivery& delivery) const;
  [[nodiscard]] EvidenceRecorder* recorder() const;
  /// Thread-safe.
  [[nodiscard]] const StuckHandlers& stuck_handlers() const;
  /// Returns the number of actors whose upgraded() is due. That leaves out those for which it has failed. Thread-safe.
  [[nodiscard]] std::uint64_t queued_upgrades() const;
  /// Returns the names of the groups whose links have stopped. Thread-safe.
  [[nodiscard]] std::set<std::string> stopped_links() const;
  /// See Compactor::find_receipt(). Thread-safe.
  [[nodiscard]] std::optional<CompactionReceipt> find_compaction(std::uint64_t attempt) const;

 private:
  ActorHost* host_;
};

}  // namespace lockstep
