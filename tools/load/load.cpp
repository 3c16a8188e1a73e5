// SPDX-License-Identifier: Apache-2.0
#include "tools/load/load.hpp"

#include <algorithm>
#include <chrono>
#include <cmath>
#include <condition_variable>
#include <mutex>
#include <thread>
#include <utility>
#include <vector>

#include "base/clock.hpp"
#include "tools/load/load_connection.hpp"
#include "tools/load/load_worker.hpp"

namespace lockstep {
namespace {

using Workers = std::vector<std::unique_ptr<LoadWorker>>;

/// Delay before the first request, so that worker threads can start.
constexpr std::int64_t head_start_ns = 1'000'000;

Result<void> validate(const LoadOptions& options) {
  if (options.connections == 0) return fail(ErrorCode::usage, "connections must be at least 1");
  if (options.threads == 0) return fail(ErrorCode::usage, "threads must be at least 1");
  if (options.depth == 0) return fail(ErrorCode::usage, "depth must be at least 1");
  if (options.requests == 0) return fail(ErrorCode::usage, "requests must be at least 1");
  if (!std::isfinite(options.rate) || options.rate < 0)
    return fail(ErrorCode::usage, "rate must be a positive number of requests per second, or 0 for unlimited");
  if (options.warmup >= options.requests) return fail(ErrorCode::usage, "warmup must be less than requests");
  return {};
}

/// Sends a Workload's requests over the native protocol.
class NativeAdapter final : public LoadAdapter {
 public:
  NativeAdapter(LoadConnection connection, Workload& workload)
      : connection_(std::move(connection)), workload_(workload) {}
  ~NativeAdapter() override { connection_.send_goodbye(); }

  bool can_send() const override { return connection_.can_send(); }
  void send(std::uint64_t index, std::int64_t planned_ns) override {
    connection_.send(workload_.make(index), planned_ns);
  }
  bool flush() override { return connection_.flush(); }
  void receive() override { connection_.receive(); }
  std::optional<LoadReply> next_reply() override {
    const auto reply = connection_.next_reply();
    if (!reply) return std::nullopt;
    if (reply->is_reply) return LoadReply{reply->planned_ns};
    const bool trapped = wire::reports_trap(reply->error.code);
    return LoadReply{reply->planned_ns, trapped ? LoadReply::Status::trapped : LoadReply::Status::rejected,
                     reply->text};
  }
  std::uint32_t in_flight() const override { return connection_.in_flight(); }
  int descriptor() const override { return connection_.descriptor(); }
  std::optional<std::string_view> close_reason() const override {
    if (!connection_.is_closed()) return std::nullopt;
    return connection_.reason();
  }

 private:
  LoadConnection connection_;
  Workload& workload_;
};

/// Calls `progress` a few times a second until stopped.
class Reporter {
 public:
  Reporter(const Workers& workers, const std::function<void(std::uint64_t)>& progress)
      : thread_([this, &workers, &progress] {
          std::unique_lock lock(mutex_);
          while (!stopped_.wait_for(lock, std::chrono::milliseconds(200), [this] { return stop_; })) {
            std::uint64_t replied = 0;
            for (const auto& worker : workers) replied += worker->replies();
            progress(replied);
          }
        }) {}
  ~Reporter() {
    {
      const std::lock_guard lock(mutex_);
      stop_ = true;
    }
    stopped_.notify_one();
    thread_.join();
  }

 private:
  std::mutex mutex_;
  std::condition_variable stopped_;
  bool stop_ = false;
  std::thread thread_;
};

LoadResult merged(const Workers& workers, std::uint64_t requests) {
  LoadResult all;
  std::int64_t first_ns = INT64_MAX;
  std::int64_t last_ns = 0;
  for (const auto& worker : workers) {
    const LoadResult& part = worker->result();
    all.sent += part.sent;
    all.replied += part.replied;
    all.rejected += part.rejected;
    all.trapped += part.trapped;
    all.lost += part.lost;
    all.latency_ns.merge(part.latency_ns);
    all.disconnected |= part.disconnected;
    if (all.first_error.empty()) all.first_error = part.first_error;
    if (all.ended_by.empty()) all.ended_by = part.ended_by;
    first_ns = std::min(first_ns, worker->measured_from_ns());
    last_ns = std::max(last_ns, worker->last_reply_ns());
  }
  if (!all.ended_by.empty()) all.unsent = requests - all.sent;
  all.elapsed_ns = last_ns - std::min(first_ns, last_ns);
  return all;
}

}  // namespace

Result<LoadResult> run_load(const LoadOptions& options, const WorkloadFactory& workload,
                            const std::function<void(std::uint64_t replied)>& progress) {
  LOCKSTEP_TRY(validate(options));
  std::vector<std::unique_ptr<Workload>> workloads;
  LoadAdapters connections;
  auto opened = LOCKSTEP_TRY(LoadConnection::open_all(options));
  for (std::uint32_t i = 0; i != options.connections; ++i) {
    if (i < options.threads) workloads.push_back(workload(i));
    // Connection i runs on thread i % threads, so no workload is shared between threads.
    connections.push_back(std::make_unique<NativeAdapter>(std::move(opened[i]), *workloads[i % options.threads]));
  }
  return run_load_on(connections, options, progress);
}

Result<LoadResult> run_load_on(const LoadAdapters& connections, LoadOptions options,
                               const std::function<void(std::uint64_t replied)>& progress) {
  options.connections = static_cast<std::uint32_t>(connections.size());
  LOCKSTEP_TRY(validate(options));
  options.threads = std::min(options.threads, options.connections);
  Workers workers;
  for (std::uint32_t thread = 0; thread != options.threads; ++thread) {
    workers.push_back(LOCKSTEP_TRY(LoadWorker::open(options, thread, connections)));
  }
  const std::int64_t start_ns = SystemClock().steady_ns() + head_start_ns;
  {
    std::unique_ptr<Reporter> reporter;
    if (progress) reporter = std::make_unique<Reporter>(workers, progress);
    std::vector<std::thread> threads;
    for (std::size_t i = 1; i < workers.size(); ++i) threads.emplace_back([&, i] { workers[i]->run(start_ns); });
    workers[0]->run(start_ns);
    for (std::thread& thread : threads) thread.join();
  }
  return merged(workers, options.requests);
}

}  // namespace lockstep
