// SPDX-License-Identifier: Apache-2.0
#include "bench/io_profiles/measurement.hpp"

#include <fmt/format.h>
#include <linux/perf_event.h>
#include <sched.h>
#include <sys/ioctl.h>
#include <sys/mount.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/syscall.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <chrono>
#include <cstdlib>
#include <cstring>
#include <filesystem>
#include <fstream>
#include <memory>
#include <optional>
#include <queue>
#include <span>
#include <sstream>
#include <string_view>
#include <utility>

#include "bench/io_profiles/connection.hpp"
#include "bench/io_profiles/server.hpp"
#include "bench/support/cpu.hpp"
#include "bench/support/fatal.hpp"
#include "clients/cpp/socket.hpp"

namespace lockstep::bench {
namespace {

/// One connection to the service, which answers in order.
class EchoAdapter final : public LoadAdapter {
 public:
  EchoAdapter(client::ClientSocket socket, std::uint32_t depth) : socket_(std::move(socket)), depth_(depth) {}

  bool can_send() const override { return !error_ && pending_.size() < depth_; }

  void send(std::uint64_t index, std::int64_t planned_ns) override {
    const Message request = request_of(index);
    output_.append(reinterpret_cast<const char*>(&request), sizeof request);
    pending_.emplace(index, planned_ns);
  }

  bool flush() override {
    while (!error_ && !output_.empty()) {
      const auto written = socket_.write(std::as_bytes(std::span(output_)));
      if (!written)
        error_ = written.error();
      else if (*written == 0)
        return false;
      else
        output_.erase(0, *written);
    }
    return true;
  }

  void receive() override {
    input_.erase(0, std::exchange(consumed_, 0));
    std::array<char, 1U << 16U> buffer;
    if (const auto bytes = socket_.read(std::as_writable_bytes(std::span(buffer))))
      input_.append(buffer.data(), *bytes);
    else
      error_ = bytes.error();
  }

  std::optional<LoadReply> next_reply() override {
    if (input_.size() - consumed_ < message_bytes) return std::nullopt;
    if (pending_.empty()) fatal("received a reply without a matching request");
    const auto [index, planned_ns] = pending_.front();
    pending_.pop();
    Message expected = request_of(index);
    expected.kind = MessageKind::reply;
    expected.digest = digest_of(expected);
    if (std::memcmp(input_.data() + consumed_, &expected, message_bytes) != 0)
      fatal(fmt::format("request {} got an incorrect reply", index));
    consumed_ += message_bytes;
    return LoadReply{planned_ns};
  }

  std::uint32_t in_flight() const override { return static_cast<std::uint32_t>(pending_.size()); }
  int descriptor() const override { return socket_.descriptor(); }
  std::optional<std::string_view> close_reason() const override { return error_; }

 private:
  client::ClientSocket socket_;
  std::uint32_t depth_;
  std::queue<std::pair<std::uint64_t, std::int64_t>> pending_;  ///< Each unanswered request's index and scheduled time.
  std::string input_;
  std::size_t consumed_ = 0;  ///< Bytes at the start of `input_` that next_reply() has returned.
  std::string output_;
  std::optional<std::string> error_;
};

std::string with_commas(std::uint64_t number) {
  std::string text = fmt::format("{}", number);
  for (std::size_t at = text.size(); at > 3;) text.insert(at -= 3, 1, ',');
  return text;
}

}  // namespace

std::string load_name(const Load& load) {
  const std::string work = load.work_ns == 0 ? "no work" : fmt::format("{} us of work", load.work_ns / 1000);
  const std::string pace =
      load.rate == 0 ? "closed loop" : fmt::format("{}/s", with_commas(static_cast<std::uint64_t>(load.rate)));
  return fmt::format("{} x {}, {}, {}", load.connections, load.depth, work, pace);
}

LoadClient::LoadClient(std::uint16_t port, const Load& load)
    : options_{.port = port,
               .requests = UINT64_MAX,
               .rate = load.rate,
               .connections = load.connections,
               .depth = load.depth,
               .reply_timeout_ns = 5'000'000'000} {
  const client::Deadline deadline =
      std::chrono::steady_clock::now() + std::chrono::nanoseconds(options_.reply_timeout_ns);
  for (std::uint32_t i = 0; i != load.connections; ++i) {
    auto socket = client::ClientSocket::connect(options_.host, port, deadline);
    if (!socket) fatal(socket.error());
    connections_.push_back(std::make_unique<EchoAdapter>(std::move(*socket), load.depth));
  }
  ::prctl(PR_SET_TIMERSLACK, 1);  // The default slack delays scheduled requests by up to 50 us.
}

LoadResult LoadClient::run(double seconds) {
  options_.duration_ns = static_cast<std::int64_t>(seconds * 1e9);
  LoadResult result = or_exit(run_load_on(connections_, options_));
  if (!result.complete() || result.replied != result.sent)
    fatal(fmt::format("load failed after {} successful requests: {} {}", result.replied, result.ended_by,
                      result.first_error));
  return result;
}

namespace {

constexpr const char* tracefs = "/sys/kernel/tracing";

void mount_tracefs_privately() {
  std::error_code ignored;
  if (std::filesystem::exists(fmt::format("{}/events", tracefs), ignored)) return;
  if (::unshare(CLONE_NEWNS) != 0 || ::mount(nullptr, "/", nullptr, MS_REC | MS_PRIVATE, nullptr) != 0) return;
  static_cast<void>(::mount("tracefs", tracefs, "tracefs", 0, nullptr));  // On failure, tracepoints are unavailable.
}

/// Returns a tracepoint's perf id, or nullopt if it is missing or unreadable.
std::optional<std::uint64_t> tracepoint(const char* name) {
  std::ifstream file(fmt::format("{}/events/{}/id", tracefs, name));
  std::uint64_t id = 0;
  if (!(file >> id)) return {};
  return id;
}

/// Opens a disabled perf counter for `task` and the threads it later creates. Returns a closed descriptor on failure.
Descriptor open_event(std::uint32_t type, std::uint64_t config, const std::string& filter, pid_t task) {
  perf_event_attr attributes{};
  attributes.size = sizeof attributes;
  attributes.type = type;
  attributes.config = config;
  attributes.disabled = 1;
  attributes.inherit = 1;
  Descriptor event(static_cast<int>(
      ::syscall(SYS_perf_event_open, &attributes, task, /*cpu=*/-1, /*group=*/-1, PERF_FLAG_FD_CLOEXEC)));
  if (event.is_open() && !filter.empty() && ::ioctl(event.get(), PERF_EVENT_IOC_SET_FILTER, filter.c_str()) != 0)
    event.reset();
  return event;
}

constexpr std::uint64_t l1d_load_misses =
    PERF_COUNT_HW_CACHE_L1D | (PERF_COUNT_HW_CACHE_OP_READ << 8) | (PERF_COUNT_HW_CACHE_RESULT_MISS << 16);

}  // namespace

std::vector<pid_t> threads_of(pid_t process) {
  std::vector<pid_t> threads;
  std::error_code ignored;
  for (const auto& entry : std::filesystem::directory_iterator(fmt::format("/proc/{}/task", process), ignored))
    threads.push_back(std::atoi(entry.path().filename().c_str()));
  return threads;
}

EventCounters::EventCounters() {
  mount_tracefs_privately();
  const auto usable = [](std::uint32_t type, std::optional<std::uint64_t> config, std::string filter) {
    std::optional<Event> event;
    if (config && open_event(type, *config, filter, /*task=*/0).is_open()) event = {type, *config, std::move(filter)};
    return event;
  };
  system_calls_.event = usable(PERF_TYPE_TRACEPOINT, tracepoint("raw_syscalls/sys_enter"), "");
  ipis_.event = usable(PERF_TYPE_TRACEPOINT, tracepoint("ipi/ipi_send_cpu"), "");
  // Count the inter-processor interrupts (IPIs) sent by task_work_add(), which io_uring uses to deliver completions.
  io_uring_ipis_.event =
      usable(PERF_TYPE_TRACEPOINT, tracepoint("ipi/ipi_send_cpu"), "callsite.function == task_work_add");
  l1d_misses_.event = usable(PERF_TYPE_HW_CACHE, l1d_load_misses, "");
}

std::string EventCounters::describe() const {
  return fmt::format(
      "system calls: {}\nIPIs: {}\nRES, CAL: /proc/interrupts, system-wide\nL1d misses: {}\n",
      system_calls_.event ? "raw_syscalls:sys_enter, the server's threads"
                          : "counted by the server (tracepoints are unavailable)",
      !ipis_.event ? "n/a (ipi:ipi_send_cpu requires root and Linux 6.4 or newer)"
      : io_uring_ipis_.event
          ? "ipi:ipi_send_cpu from server and client threads; IPIs from task_work_add are attributed to io_uring"
          : "ipi:ipi_send_cpu from server and client threads (this kernel cannot attribute IPIs to io_uring)",
      l1d_misses_.event ? "hardware counter, the server's threads" : "n/a (no hardware counters)");
}

void EventCounters::start(std::span<const pid_t> server, std::span<const pid_t> client) {
  std::vector<pid_t> both(server.begin(), server.end());
  both.insert(both.end(), client.begin(), client.end());
  system_calls_.open(server);
  ipis_.open(both);
  io_uring_ipis_.open(both);
  l1d_misses_.open(server);
}

EventCounts EventCounters::stop() {
  return {system_calls_.close(), ipis_.close(), io_uring_ipis_.close(), l1d_misses_.close()};
}

void EventCounters::Counter::open(std::span<const pid_t> tasks) {
  complete = event.has_value();
  if (!event) return;
  for (const pid_t task : tasks) {
    Descriptor opened = open_event(event->type, event->config, event->filter, task);
    if (!opened.is_open() || ::ioctl(opened.get(), PERF_EVENT_IOC_ENABLE, 0) != 0) complete = false;
    threads.push_back(std::move(opened));
  }
}

std::optional<std::uint64_t> EventCounters::Counter::close() {
  std::uint64_t sum = 0;
  for (const Descriptor& each : threads) {
    std::uint64_t count = 0;
    if (::read(each.get(), &count, sizeof count) != sizeof count) complete = false;
    sum += count;
  }
  threads.clear();
  if (!complete) return {};
  return sum;
}

MachineTotals read_machine_totals() {
  MachineTotals totals;
  std::ifstream interrupts("/proc/interrupts");
  for (std::string line; std::getline(interrupts, line);) {
    std::istringstream words(line);
    std::string name;
    words >> name;
    if (name != "RES:" && name != "CAL:") continue;
    std::uint64_t sum = 0;
    for (std::uint64_t count = 0; words >> count;) sum += count;
    (name == "RES:" ? totals.reschedule_interrupts : totals.call_interrupts) = sum;
  }
  std::ifstream stat("/proc/stat");
  std::string name;
  // The columns of /proc/stat are: user nice system idle iowait irq softirq steal. See proc(5).
  std::uint64_t ticks[8]{};
  stat >> name;
  for (std::uint64_t& each : ticks) stat >> each;
  const double second = static_cast<double>(::sysconf(_SC_CLK_TCK));
  const std::uint64_t busy = ticks[0] + ticks[1] + ticks[2] + ticks[5] + ticks[6];
  totals.busy_seconds = static_cast<double>(busy) / second;
  totals.stolen_seconds = static_cast<double>(ticks[7]) / second;
  totals.all_seconds = static_cast<double>(busy + ticks[7] + ticks[3] + ticks[4]) / second;
  return totals;
}

namespace {

constexpr double warm_up_seconds = 0.1;
constexpr double timed_seconds = 0.4;
constexpr double counted_seconds = 0.1;

ServerPlan plan_of(Profile profile, const Load& load, const Conditions& conditions) {
  ServerPlan plan;
  plan.profile = profile;
  plan.connections = load.connections;
  plan.work_rounds = conditions.work_rounds_per_us * load.work_ns / 1000;
  const auto& cpus = conditions.placement.workers;
  plan.workers = static_cast<std::uint32_t>(std::min<std::size_t>(cpus.size(), ServerPlan::max_workers));
  std::copy_n(cpus.begin(), plan.workers, plan.worker_cpus.begin());
  plan.submitter_cpu = conditions.placement.submitter.value_or(-1);
  return plan;
}

double own_cpu_seconds() {
  rusage used{};
  ::getrusage(RUSAGE_SELF, &used);
  const auto seconds = [](const timeval& time) {
    return static_cast<double>(time.tv_sec) + static_cast<double>(time.tv_usec) / 1e6;
  };
  return seconds(used.ru_utime) + seconds(used.ru_stime);
}

struct Snapshot {
  ServerUsage server;
  MachineTotals machine;
  double client_cpu_seconds;
};

Snapshot take_snapshot(ServerProcess& server) {
  return {server.usage(), read_machine_totals(), own_cpu_seconds()};
}

/// Exits unless the client and the server counted the same number of requests.
void check_requests(Profile profile, const LoadResult& phase, std::uint64_t served) {
  if (served == phase.replied && served > 0) return;
  fmt::print(stderr, "bench_io_profiles: {}: {} requests got a reply, but the server served {}\n",
             profile_name(profile), phase.replied, served);
  std::exit(1);
}

void fill_timed(Measurement& result, const LoadResult& phase, const Snapshot& before, const Snapshot& after) {
  const auto requests = static_cast<double>(phase.replied);
  const auto per_1000 = [requests](auto from, auto to) { return static_cast<double>(to - from) * 1000 / requests; };
  const auto us = [&](double percent) { return static_cast<double>(phase.latency_ns.percentile(percent)) / 1000; };
  result.requests_per_s = phase.rate();
  result.p50_us = us(50);
  result.p99_us = us(99);
  result.p999_us = us(99.9);
  result.latencies_ns = phase.latency_ns;
  result.voluntary_per_1000 = per_1000(before.server.voluntary_switches, after.server.voluntary_switches);
  result.involuntary_per_1000 = per_1000(before.server.involuntary_switches, after.server.involuntary_switches);
  result.res_per_1000 = per_1000(before.machine.reschedule_interrupts, after.machine.reschedule_interrupts);
  result.cal_per_1000 = per_1000(before.machine.call_interrupts, after.machine.call_interrupts);
  const double server_seconds = static_cast<double>(after.server.cpu_ns - before.server.cpu_ns) / 1e9;
  result.server_cpu_us = server_seconds * 1e6 / requests;
  const double ours = server_seconds + after.client_cpu_seconds - before.client_cpu_seconds;
  const double all = std::max(0.01, after.machine.all_seconds - before.machine.all_seconds);
  // Compute the CPU use of other processes. The system-wide total has a resolution of 10 ms and can be less than the
  // benchmark's own CPU time (`ours`), so clamp the difference at 0.
  result.foreign_share = std::max(0.0, after.machine.busy_seconds - before.machine.busy_seconds - ours) / all;
  result.stolen_share = (after.machine.stolen_seconds - before.machine.stolen_seconds) / all;
}

void fill_counted(Measurement& result, const LoadResult& phase, const EventCounts& events, std::uint64_t own_count) {
  const auto requests = static_cast<double>(phase.replied);
  const auto per_request = [requests](std::optional<std::uint64_t> count, double scale) {
    return count ? std::optional(static_cast<double>(*count) * scale / requests) : std::nullopt;
  };
  result.ipis_per_1000 = per_request(events.ipis, 1000);
  result.io_uring_ipis_per_1000 = per_request(events.io_uring_ipis, 1000);
  result.l1d_misses = per_request(events.l1d_misses, 1);
  result.system_calls = per_request(events.system_calls, 1).value_or(static_cast<double>(own_count) / requests);
}

}  // namespace

Measurement measure(Profile profile, const Load& load, const Conditions& conditions) {
  Measurement result;
  if (allowed_cpus().size() >= 2) result.regime = probe_regime().regime;
  ServerProcess server(plan_of(profile, load, conditions));
  LoadClient client(server.port(), load);
  server.wait_until_ready();
  static_cast<void>(client.run(warm_up_seconds));

  const Snapshot before = take_snapshot(server);
  const LoadResult timed = client.run(timed_seconds);
  const Snapshot after = take_snapshot(server);
  check_requests(profile, timed, after.server.requests - before.server.requests);
  fill_timed(result, timed, before, after);

  const std::array clients{::getpid()};
  conditions.counters->start(threads_of(server.pid()), clients);
  const LoadResult counted = client.run(counted_seconds);
  const EventCounts events = conditions.counters->stop();
  const ServerUsage end = server.usage();
  check_requests(profile, counted, end.requests - after.server.requests);
  fill_counted(result, counted, events, end.system_calls - after.server.system_calls);
  return result;
}

}  // namespace lockstep::bench
