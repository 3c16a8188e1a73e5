// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/host_handle.hpp"

#include "runtime/executor/actor_host.hpp"
#include "runtime/executor/maintenance/compactor.hpp"

namespace lockstep {

const Application& HostHandle::application() const {
  return host_->application();
}
Actor* HostHandle::find(const Address& address) const {
  return host_->actors().find(address);
}
std::uint64_t HostHandle::actor_count() const {
  return host_->actors().count();
}
std::span<const std::uint32_t> HostHandle::owned() const {
  return host_->actors().owned();
}
Shard& HostHandle::shard(std::uint32_t number) const {
  return host_->actors().shard(number);
}
Shard& HostHandle::shard_of(const ShortAddress& address) const {
  return host_->actors().shard_of(address);
}
bool HostHandle::loads_lazily() const {
  return host_->actors().loader() != nullptr;
}

void HostHandle::observe_invocations(InvocationObserver* observer) const {
  host_->observe_invocations(observer);
}
InvocationObserver* HostHandle::invocation_observer() const {
  return host_->invocation_observer();
}
void HostHandle::log_to(LogSink* sink) const {
  host_->log_to(sink);
}
HandlerEnvironment& HostHandle::environment() const {
  return host_->environment();
}
EffectStage& HostHandle::stage() const {
  return host_->stage();
}
std::span<Participant* const> HostHandle::participants() const {
  return host_->transactions().participants();
}

std::vector<Address> HostHandle::unsaved_actors() const {
  return host_->hosted().actors_with(HostedObjects::Selection::changed);
}

Result<void> HostHandle::save_objects(const Address& address, std::uint64_t batch) const {
  return host_->save_objects(address, batch);
}

void HostHandle::accept_rebuild_differences() const {
  host_->hosted().accept_differences();
}

void HostHandle::start_serving() const {
  host_->actors().metrics().start_serving();
  host_->hosted().start_serving();
}

ActorMetrics& HostHandle::metrics() const {
  return host_->actors().metrics();
}
const MetricSums& HostHandle::metric_sums() const {
  return host_->actors().derived().metric_sums();
}
std::string HostHandle::source_of_skip(const InvocationId& id, const Delivery& delivery) const {
  return host_->monitor().source_of_skip(id, delivery);
}
TrapReporter& HostHandle::traps() const {
  return host_->traps();
}
EvidenceRecorder* HostHandle::recorder() const {
  return host_->recorder();
}
const StuckHandlers& HostHandle::stuck_handlers() const {
  return host_->actors().derived().stuck_handlers();
}

std::uint64_t HostHandle::queued_upgrades() const {
  return host_->actors().derived().upgrades().size();
}
std::set<std::string> HostHandle::stopped_links() const {
  return host_->actors().derived().stopped_links();
}

std::optional<CompactionReceipt> HostHandle::find_compaction(std::uint64_t attempt) const {
  return host_->actors().compactor().find_receipt(attempt);
}

}  // namespace lockstep
