// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/signal_stack.hpp"

#include <pthread.h>
#include <sys/mman.h>

#include <cstdint>
#include <utility>

namespace lockstep {

SignalStack::SignalStack() : handler_stack_(std::make_unique_for_overwrite<std::byte[]>(handler_stack_bytes)) {
  const stack_t stack{.ss_sp = handler_stack_.get(), .ss_flags = 0, .ss_size = handler_stack_bytes};
  sigaltstack(&stack, &previous_);
  pthread_attr_t attributes;
  if (pthread_getattr_np(pthread_self(), &attributes) != 0) return;
  std::size_t bytes = 0;
  pthread_attr_getstack(&attributes, &reserve_, &bytes);
  pthread_attr_destroy(&attributes);
  close_reserve();
}

SignalStack::~SignalStack() {
  open_reserve();  // Remove the page protection, because the C library reuses this stack for other threads.
  sigaltstack(&previous_, nullptr);
}

bool SignalStack::is_overflow(const void* address) const {
  const auto at = reinterpret_cast<std::uintptr_t>(address);
  const auto end = reinterpret_cast<std::uintptr_t>(reserve_);
  return end != 0 && at + reserve_bytes >= end && at < end + reserve_bytes;
}

bool SignalStack::open_reserve() {
  return std::exchange(is_closed_, false) && mprotect(reserve_, reserve_bytes, PROT_READ | PROT_WRITE) == 0;
}

void SignalStack::close_reserve() {
  is_closed_ = is_closed_ || mprotect(reserve_, reserve_bytes, PROT_NONE) == 0;
}

}  // namespace lockstep
