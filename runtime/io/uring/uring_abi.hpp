// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Calls and kernel structures missing from liburing 2.3 (Debian 12). Keep all version-specific code here. Never
/// include <linux/io_uring.h>: its io_uring_buf_ring has a different layout in C++.

#include <liburing.h>

#include <cstddef>
#include <cstdint>

namespace lockstep::io::abi {

// The kernel reads the ring's tail at byte 14. A liburing version with another layout would silently corrupt the ring.
static_assert(offsetof(io_uring_buf_ring, tail) == 14 && sizeof(io_uring_buf) == 16);
static_assert(sizeof(io_uring_cqe) == 16 && sizeof(io_uring_sqe) == 64);

/// Enables an IORING_SETUP_R_DISABLED ring and makes the caller its single issuer. Returns 0 or -errno. liburing 2.3
/// declares io_uring_enable_rings() but does not export it.
inline int enable_rings(const io_uring& ring) {
  return io_uring_register(static_cast<unsigned>(ring.ring_fd), IORING_REGISTER_ENABLE_RINGS, nullptr, 0);
}

/// Stops io_uring_queue_exit() from unregistering the ring descriptor. Each thread has its own table of registered
/// rings, so a call from another thread would unregister the wrong ring.
inline void forget_registered_descriptor(io_uring& ring) {
  constexpr unsigned registered = 1;  // INT_FLAG_REG_RING in liburing.
  ring.int_flags = static_cast<decltype(ring.int_flags)>(ring.int_flags & ~registered);
}

/// Zero-copy receive, Linux 6.15 (include/uapi/linux/io_uring.h).
inline constexpr int op_recv_zc = 58;
inline constexpr unsigned register_zcrx_ifq = 32;
inline constexpr std::uint32_t region_is_user_memory = 1;
struct RegionDescription {
  std::uint64_t user_address, bytes;
  std::uint32_t flags, id;
  std::uint64_t mmap_offset, reserved[4];
};
struct ZeroCopyArea {
  std::uint64_t address, bytes, token;
  std::uint32_t flags, dmabuf_descriptor;
  std::uint64_t reserved[2];
};
struct ZeroCopyInterfaceQueue {
  std::uint32_t interface_index, queue_index, refill_entries, flags;
  std::uint64_t area, region;  // Addresses of a ZeroCopyArea and a RegionDescription.
  std::uint32_t head_offset, tail_offset, entries_offset, reserved;
  std::uint64_t reserved_offsets[2];
  std::uint32_t id, buffer_bytes;
  std::uint64_t reserved_end[3];
};
static_assert(sizeof(RegionDescription) == 64 && sizeof(ZeroCopyArea) == 48 && sizeof(ZeroCopyInterfaceQueue) == 96);

}  // namespace lockstep::io::abi
