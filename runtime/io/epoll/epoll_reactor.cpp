// SPDX-License-Identifier: Apache-2.0
#include "runtime/io/epoll/epoll_reactor.hpp"

#include <algorithm>
#include <cerrno>
#include <utility>

#include "base/clock.hpp"
#include "base/epoll.hpp"
#include "base/error.hpp"
#include "lockstep/detail/assert.hpp"

namespace lockstep::io {

EpollDisk::EpollDisk(const std::function<void()>& notify)
    : writers_("lockstep-write", 2, notify), background_("lockstep-disk", background_disk_threads, notify) {}

void EpollDisk::submit_write(FileId file, std::uint64_t offset, std::span<const iovec> pieces, std::uint64_t token,
                             WriteMode mode) {
  const std::uint32_t slot = operations_.begin(file, pieces, token);
  auto write = [fd = static_cast<int>(file), offset, mode, list = operations_.pieces(slot)] {
    const ssize_t put =
        ::pwritev2(fd, list.data(), static_cast<int>(list.size()), static_cast<off_t>(offset), write_flags_of(mode));
    return put < 0 ? std::int64_t{-errno} : std::int64_t{put};
  };
  writers_.submit(write, slot);
}

void EpollDisk::submit_sync(FileId file, std::uint64_t token) {
  const std::uint32_t slot = operations_.begin(file, {}, token);
  auto sync = [fd = static_cast<int>(file)] { return ::fdatasync(fd) == 0 ? std::int64_t{0} : std::int64_t{-errno}; };
  writers_.submit(sync, slot);
}

void EpollDisk::submit_background(std::function<Result<void>(Disk&)> work, std::uint64_t token) {
  background_.submit([task = std::move(work)] { return run_background(task); }, token);
}

std::size_t EpollDisk::gather() {
  if (writers_.collect(finished_)) {
    for (const DiskCompletion& finished : finished_)
      gathered_.push_back(operations_.end(static_cast<std::uint32_t>(finished.token), finished.result));
    finished_.clear();
  }
  background_.collect(gathered_);
  return gathered_.size();
}

std::span<const DiskCompletion> EpollDisk::poll() {
  gather();
  delivered_.clear();
  std::swap(delivered_, gathered_);
  return delivered_;
}

Result<std::unique_ptr<Reactor>> EpollReactor::make(const ReactorOptions& options) {
  Descriptor epoll(::epoll_create1(EPOLL_CLOEXEC));
  if (!epoll.is_open()) return system_failure("epoll_create1", "for a reactor", errno);
  auto reactor = std::make_unique<EpollReactor>(std::move(epoll), options);
  LOCKSTEP_TRY(reactor->start());
  return reactor;
}

EpollReactor::EpollReactor(Descriptor epoll, const ReactorOptions& options)
    : epoll_(std::move(epoll)), network_(epoll_.get(), options, counts_), disk_([this] { waker_.wake(); }) {}

Result<void> EpollReactor::start() {
  LOCKSTEP_TRY(waker_.open());
  epoll_event interest{EPOLLIN, {.u64 = Tag{TagKind::wake}.packed()}};
  if (::epoll_ctl(epoll_.get(), EPOLL_CTL_ADD, waker_.descriptor(), &interest) != 0)
    return system_failure("epoll_ctl", "for a reactor's eventfd", errno);
  return network_.start();
}

void EpollReactor::bind_owner() {
  const std::thread::id caller = std::this_thread::get_id();
  if (owner_ == std::thread::id()) owner_ = caller;
  LOCKSTEP_ASSERT(owner_ == caller, "a reactor must be polled only by its owning thread");
}

int EpollReactor::await(std::int64_t timeout_ns) {
  counts_.enters.add();
  const int count = wait_for_epoll(epoll_.get(), ready_, timeout_ns);
  LOCKSTEP_ASSERT(count >= 0 || errno == EINTR, "epoll_pwait2 failed on a valid descriptor");
  return std::max(count, 0);
}

int EpollReactor::run_once() {
  bind_owner();
  if (ready_count_ == 0) ready_count_ = await(0);
  const int count = std::exchange(ready_count_, 0);
  for (int i = 0; i < count; ++i) {
    const epoll_event& event = ready_[static_cast<std::size_t>(i)];
    const Tag tag = Tag::unpack(event.data.u64);
    if (tag.kind == TagKind::wake) {
      std::uint64_t wakes = 0;
      [[maybe_unused]] const ssize_t got = ::read(waker_.descriptor(), &wakes, sizeof wakes);
    } else {
      network_.on_ready(tag, event.events);
    }
  }
  if (network_.deadline_ns() != INT64_MAX) network_.resume_listeners(SystemClock().steady_ns());
  counts_.completions.add(static_cast<std::uint64_t>(count));
  return count + static_cast<int>(disk_.gather());
}

void EpollReactor::wait(std::int64_t timeout_ns) {
  bind_owner();
  if (ready_count_ > 0 || network_.wants_poll() || disk_.gather() > 0) return;
  if (network_.deadline_ns() != INT64_MAX) {
    const std::int64_t backoff_ns = std::max<std::int64_t>(network_.deadline_ns() - SystemClock().steady_ns(), 0);
    timeout_ns = timeout_ns < 0 ? backoff_ns : std::min(timeout_ns, backoff_ns);
  }
  if (waker_.begin_sleep()) {
    counts_.sleeps.add();
    ready_count_ = await(timeout_ns);
  }
  waker_.end_sleep();
}

ReactorCounters EpollReactor::counters() const {
  ReactorCounters counters = counts_.read();
  counters.wakes = waker_.wakes();
  return counters;
}

}  // namespace lockstep::io
