// SPDX-License-Identifier: Apache-2.0
#include "server/recovery/bundle_saver.hpp"

#include <cerrno>
#include <chrono>
#include <future>

#include "base/log.hpp"
#include "replay/core/bundle.hpp"

namespace lockstep {
namespace {

constexpr std::chrono::milliseconds bundle_poll_interval(5);

}  // namespace

BundleSaver::BundleSaver(const NodeConfig& config, LocalReplica& replica, std::function<void()> wake_executors)
    : config_(config), replica_(replica), wake_executors_(std::move(wake_executors)), thread_([this] { run(); }) {}

BundleSaver::~BundleSaver() {
  stop();
  if (waiting_) write(waiting_->first, waiting_->second);
}

void BundleSaver::stop() {
  {
    const std::lock_guard lock(mutex_);
    stopped_ = true;
  }
  changed_.notify_one();
  if (thread_.joinable()) thread_.join();
}

void BundleSaver::request(const cluster::DivergenceAlarm& alarm) {
  const std::lock_guard lock(mutex_);
  alarms_.push_back(alarm);
  changed_.notify_one();
}

void BundleSaver::run() {
  for (std::unique_lock lock(mutex_);; lock.lock()) {
    changed_.wait(lock, [this] { return stopped_ || !alarms_.empty(); });
    if (alarms_.empty()) return;
    const cluster::DivergenceAlarm alarm = alarms_.front();
    alarms_.pop_front();
    lock.unlock();
    if (alarm.batch > saved_batch_) save(alarm);
  }
}

Evidence BundleSaver::collect(const cluster::DivergenceAlarm& alarm) {
  Execution& execution = replica_.execution();
  // A member of the majority copies no memory pages. Its memory is known to be intact, and copying would delay its
  // executors.
  const auto pages_after = alarm.is_in_majority ? std::nullopt : std::optional(alarm.agreed_batch);
  std::vector<std::future<RecordedEvidence>> requests;
  for (std::uint32_t i = 0; i < execution.executors(); ++i)
    requests.push_back(execution.host(i).recorder()->request(pages_after));
  wake_executors_();
  for (std::uint32_t i = 0; i < execution.executors(); ++i) {
    while (requests[i].wait_for(bundle_poll_interval) != std::future_status::ready)
      if (stopped_) execution.host(i).recorder()->poll();
  }
  // Call get() only after all requests have completed, because it can throw and must leave no request pending.
  std::vector<RecordedEvidence> rings;
  for (auto& answered : requests) rings.push_back(answered.get());
  return {config_.cluster_node, describe_host(), rings};
}

void BundleSaver::write(const cluster::DivergenceAlarm& alarm, const Evidence& evidence) const {
  const auto path = save_bundle(config_.data, alarm.batch, evidence);
  if (!path)
    return log(LogLevel::error, "cluster",
               "cannot save a complete divergence bundle: {}; pass the data directory {} to `replay bisect` instead",
               path.error().message, config_.data);
  if (alarm.peer == 0) return log(LogLevel::error, "cluster", "saved a divergence bundle in {}", *path);

  // The suggested command uses a wildcard for the peer's bundle. Its name is unknown, because the peer may have
  // detected the divergence at another batch.
  log(LogLevel::error, "cluster",
      "saved a divergence bundle; to find the cause, copy the newest bundle from the data directory of node {0} and "
      "run: {1} replay bisect {2} bundle-*-node{0}",
      alarm.peer, program_invocation_name, *path);
}

void BundleSaver::save(const cluster::DivergenceAlarm& alarm) try {
  Evidence evidence = collect(alarm);
  saved_batch_ = evidence.header().last_batch;
  // The diagnostics bundle includes a slice of the journal up to saved_batch_, so wait until that batch is written. A
  // member can execute a batch before its own disk has stored it.
  while (!stopped_ && replica_.execution().pool().durable().read() < saved_batch_)
    std::this_thread::sleep_for(bundle_poll_interval);
  replica_.checkpoints().save();
  // A member outside the majority is about to stop, and then keeps its hosted objects.
  if (alarm.is_in_majority || !replica_.execution().application().has_hosted_objects()) return write(alarm, evidence);
  waiting_.emplace(alarm, std::move(evidence));
} catch (const std::exception& error) {
  // Only log the error, such as std::bad_alloc for a large bundle, because the member must continue to serve.
  log(LogLevel::error, "cluster",
      "cannot save a divergence bundle: {}; pass the data directory {} to `replay bisect` instead", error.what(),
      config_.data);
}

}  // namespace lockstep
