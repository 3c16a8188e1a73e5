// SPDX-License-Identifier: Apache-2.0
#include "tools/load/load_worker.hpp"

#include <fmt/format.h>
#include <sys/epoll.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <cerrno>
#include <ctime>
#include <system_error>
#include <utility>

#include "base/clock.hpp"

namespace lockstep {
namespace {

/// Maximum requests buffered before writing to the socket. Limits how long a request waits in the client.
constexpr int sends_per_flush = 32;
constexpr std::int64_t longest_wait_ns = 100'000'000;

std::int64_t steady_ns() {
  return SystemClock().steady_ns();
}

}  // namespace

LoadWorker::LoadWorker(const LoadOptions& options)
    : options_(options), interval_ns_(options.rate > 0 ? 1e9 / options.rate : 0) {}

LoadWorker::~LoadWorker() {
  if (epoll_ >= 0) ::close(epoll_);
}

Result<std::unique_ptr<LoadWorker>> LoadWorker::open(const LoadOptions& options, std::uint32_t thread,
                                                     const LoadAdapters& connections) {
  std::unique_ptr<LoadWorker> worker(new LoadWorker(options));
  worker->epoll_ = ::epoll_create1(EPOLL_CLOEXEC);
  if (worker->epoll_ < 0) return fail(ErrorCode::io, "epoll_create1: " + std::generic_category().message(errno));
  for (std::uint32_t index = thread; index < options.connections; index += options.threads) {
    worker->members_.push_back({*connections[index], index});
    epoll_event event{EPOLLIN, {.u64 = worker->members_.size() - 1}};
    if (::epoll_ctl(worker->epoll_, EPOLL_CTL_ADD, worker->members_.back().connection.descriptor(), &event) != 0)
      return fail(ErrorCode::io, "epoll_ctl: " + std::generic_category().message(errno));
  }
  return worker;
}

void LoadWorker::run(std::int64_t start_ns) {
  start_ns_ = last_reply_ns_ = start_ns;
  while (!is_done()) {
    const std::int64_t now_ns = steady_ns();
    const std::int64_t next_plan_ns = send_due(now_ns);
    if (in_flight() != 0 && now_ns - silent_since_ns_ > options_.reply_timeout_ns) {
      for (Member& member : members_) retire(member);
      break;
    }
    if (!is_done()) wait(next_plan_ns);
  }
}

std::int64_t LoadWorker::plan_ns(std::uint64_t index) const {
  return start_ns_ + static_cast<std::int64_t>(static_cast<double>(index) * interval_ns_);
}

std::int64_t LoadWorker::send_due(std::int64_t now_ns) {
  std::int64_t next_plan_ns = INT64_MAX;
  for (std::size_t i = 0; i != members_.size(); ++i) {
    Member& member = members_[i];
    int gathered = 0;
    while (member.next_index < options_.requests && member.connection.can_send() && member.is_writable) {
      const std::int64_t planned_ns = plan_ns(member.next_index);
      const std::int64_t timed_from_ns = interval_ns_ == 0 ? now_ns : planned_ns;
      if (timed_from_ns - start_ns_ >= options_.duration_ns) {
        member.next_index = options_.requests;
        break;
      }
      if (planned_ns > now_ns) {
        next_plan_ns = std::min(next_plan_ns, planned_ns);
        break;
      }
      // A negated timestamp marks a warm-up request, whose latency is not recorded.
      const bool measured = member.next_index >= options_.warmup;
      if (in_flight() == 0) silent_since_ns_ = now_ns;
      if (measured) measured_from_ns_ = std::min(measured_from_ns_, timed_from_ns);
      member.connection.send(member.next_index, measured ? timed_from_ns : -timed_from_ns);
      member.next_index += options_.connections;
      ++result_.sent;
      if (++gathered % sends_per_flush == 0) watch(i, !member.connection.flush());
    }
    if (member.is_writable && gathered % sends_per_flush != 0) watch(i, !member.connection.flush());
    if (member.connection.close_reason()) retire(member);
  }
  return next_plan_ns;
}

/// Starts or stops waiting for a connection's socket to become writable. No new requests are sent during that wait.
void LoadWorker::watch(std::size_t index, bool for_write) {
  Member& member = members_[index];
  if (member.is_writable != for_write) return;
  member.is_writable = !for_write;
  epoll_event event{EPOLLIN | (for_write ? std::uint32_t{EPOLLOUT} : 0U), {.u64 = index}};
  ::epoll_ctl(epoll_, EPOLL_CTL_MOD, member.connection.descriptor(), &event);
}

void LoadWorker::wait(std::int64_t until_ns) {
  if (options_.spin) {
    for (Member& member : members_) {
      if (member.is_retired) continue;
      receive(member);
      member.is_writable = member.connection.flush();
    }
    return;
  }
  const std::int64_t left_ns = std::clamp<std::int64_t>(until_ns - steady_ns(), 0, longest_wait_ns);
  const timespec timeout{0, left_ns};
  std::array<epoll_event, 256> events;
  const int ready = ::epoll_pwait2(epoll_, events.data(), static_cast<int>(events.size()), &timeout, nullptr);
  for (int i = 0; i < ready; ++i) {
    const epoll_event& event = events[static_cast<std::size_t>(i)];
    Member& member = members_[event.data.u64];
    receive(member);
    // Receiving can also produce output, such as the response to a ping.
    if (member.is_writable || (event.events & EPOLLOUT) != 0) watch(event.data.u64, !member.connection.flush());
  }
}

void LoadWorker::receive(Member& member) {
  member.connection.receive();
  const std::int64_t now_ns = steady_ns();
  while (const auto reply = member.connection.next_reply()) count(*reply, now_ns);
  if (member.connection.close_reason()) retire(member);
}

void LoadWorker::count(const LoadReply& reply, std::int64_t now_ns) {
  last_reply_ns_ = silent_since_ns_ = now_ns;
  replies_.fetch_add(1, std::memory_order_relaxed);
  if (reply.planned_ns >= 0) result_.latency_ns.add(static_cast<std::uint64_t>(now_ns - reply.planned_ns));
  if (reply.status == LoadReply::Status::ok) {
    ++result_.replied;
    return;
  }
  ++(reply.status == LoadReply::Status::trapped ? result_.trapped : result_.rejected);
  if (result_.first_error.empty()) result_.first_error = reply.error;
}

/// Stops using a closed or timed-out connection and counts its in-flight requests as lost.
void LoadWorker::retire(Member& member) {
  if (std::exchange(member.is_retired, true)) return;
  result_.lost += member.connection.in_flight();
  const bool had_all = member.connection.in_flight() == 0 && member.next_index >= options_.requests;
  if (!had_all) {
    const auto reason = member.connection.close_reason();
    result_.disconnected |= reason.has_value();
    if (result_.ended_by.empty())
      result_.ended_by =
          reason ? std::string(*reason)
                 : fmt::format("no reply within {:g} s", static_cast<double>(options_.reply_timeout_ns) / 1e9);
  }
  member.next_index = options_.requests;
  ::epoll_ctl(epoll_, EPOLL_CTL_DEL, member.connection.descriptor(), nullptr);
}

std::uint64_t LoadWorker::in_flight() const {
  return result_.sent - result_.replied - result_.rejected - result_.trapped - result_.lost;
}

bool LoadWorker::is_done() const {
  return std::ranges::all_of(members_, [&](const Member& member) {
    return member.is_retired || (member.next_index >= options_.requests && member.connection.in_flight() == 0);
  });
}

}  // namespace lockstep
