// SPDX-License-Identifier: Apache-2.0
#include "base/output_queue.hpp"

#include <fcntl.h>
#include <poll.h>
#include <pthread.h>
#include <sys/ioctl.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <memory>
#include <thread>

#include "base/system_error.hpp"

namespace lockstep {
namespace {

void await_descriptor(int descriptor, short event) {
  pollfd polled{descriptor, event, 0};
  ::poll(&polled, 1, -1);
}

bool write_whole_line(int target, std::string_view line) {
  while (!line.empty()) {
    const ssize_t written = ::write(target, line.data(), line.size());
    if (written > 0)
      line.remove_prefix(static_cast<std::size_t>(written));
    else if (written < 0 && (errno == EAGAIN || errno == EINTR))
      await_descriptor(target, POLLOUT);
    else
      return false;
  }
  return true;
}

}  // namespace

Result<OutputQueue*> OutputQueue::start(int target, std::function<void()> on_write) {
  std::unique_ptr<OutputQueue> queue(new OutputQueue);
  if (::pipe2(queue->pipe_, O_NONBLOCK | O_CLOEXEC) != 0) return system_failure("create", "the log queue", errno);
  ::fcntl(queue->descriptor(), F_SETPIPE_SZ, 512 << 10);  // If the host forbids this size, the default size remains.
  queue->capacity_bytes_ = static_cast<std::size_t>(std::max(4096, ::fcntl(queue->descriptor(), F_GETPIPE_SZ)));
  std::thread(&OutputQueue::run, queue.get(), target, std::move(on_write)).detach();
  return queue.release();
}

std::size_t OutputQueue::queued_bytes() const {
  int bytes = 0;
  ::ioctl(pipe_[0], FIONREAD, &bytes);
  return static_cast<std::size_t>(bytes);
}

void OutputQueue::push(std::string_view text) {
  // Check for space first, because a nearly full pipe would accept only part of a long line. Count on only half of the
  // capacity, because the kernel may leave each page of a pipe half empty.
  const bool fits = queued_bytes() + text.size() <= capacity_bytes_ / 2;
  if (!fits || ::write(descriptor(), text.data(), text.size()) != std::ssize(text))
    dropped_lines_.fetch_add(static_cast<std::uint64_t>(std::ranges::count(text, '\n')), std::memory_order_relaxed);
}

void OutputQueue::flush() const {
  constexpr int limit_ms = 1000, pause_ms = 2;
  for (int ms = 0; ms < limit_ms && (queued_bytes() != 0 || is_writing_.load()); ms += pause_ms)
    ::poll(nullptr, 0, pause_ms);
}

void OutputQueue::run(int target, const std::function<void()>& on_write) {
  pthread_setname_np(pthread_self(), "log");
  const auto buffer = std::make_unique_for_overwrite<char[]>(capacity_bytes_);
  for (;;) {
    await_descriptor(pipe_[0], POLLIN);
    is_writing_.store(true);
    const ssize_t bytes = std::max<ssize_t>(0, ::read(pipe_[0], buffer.get(), capacity_bytes_));
    on_write();
    // One write per line keeps lines whole if other processes share the target.
    for (std::string_view rest(buffer.get(), static_cast<std::size_t>(bytes)); !rest.empty();) {
      const std::string_view line = rest.substr(0, std::min(rest.find('\n'), rest.size()) + 1);
      is_failing_.store(!write_whole_line(target, line), std::memory_order_relaxed);
      if (is_failing()) dropped_lines_.fetch_add(1, std::memory_order_relaxed);
      rest.remove_prefix(line.size());
    }
    on_write();
    is_writing_.store(false);
  }
}

}  // namespace lockstep
