// SPDX-License-Identifier: Apache-2.0
#include "replay/checks/delivery_file.hpp"

#include <fcntl.h>
#include <sys/mman.h>
#include <unistd.h>

#include <cerrno>
#include <chrono>
#include <span>
#include <thread>
#include <utility>

#include "lockstep/detail/assert.hpp"

namespace lockstep {
namespace {

struct StoredDelivery {
  std::uint64_t batch = 0;
  std::uint64_t seq = 0;
  std::uint64_t oldest_call_seq = 0;
  std::uint64_t calls = 0;
};
static_assert(sizeof(StoredDelivery) == 32 && sizeof(detail::CallIdentity) == 16);

/// Returns the offset after the bytes.
off_t write_delivery_bytes(int file, off_t offset, std::span<const std::byte> bytes) {
  const ssize_t written = ::pwrite(file, bytes.data(), bytes.size(), offset);
  LOCKSTEP_ASSERT(written == std::ssize(bytes), "the deliveries of the links must fit in memory");
  return offset + written;
}

bool read_delivery_bytes(int file, off_t offset, std::span<std::byte> bytes) {
  return ::pread(file, bytes.data(), bytes.size(), offset) == std::ssize(bytes);
}

}  // namespace

Result<Descriptor> DeliveryFile::create() {
  Descriptor file(::memfd_create("deliveries", MFD_CLOEXEC));
  if (!file.is_open()) return system_failure("create the memory file", "deliveries", errno);
  return file;
}

DeliveryFile::DeliveryFile(Descriptor file, bool is_baseline, std::function<std::uint64_t()> running_batch)
    : file_(std::move(file)), is_baseline_(is_baseline), running_batch_(std::move(running_batch)) {
  current = this;
}

DeliveryFile::~DeliveryFile() {
  current = nullptr;
}

void DeliveryFile::finish(std::uint64_t batch) {
  if (!is_baseline_ || batch == batch_) return;
  batch_ = batch;
  ::lseek(file_.get(), static_cast<off_t>(batch), SEEK_SET);
}

void DeliveryFile::add(const detail::AcceptedDelivery& delivery) {
  const StoredDelivery stored{running_batch_(), delivery.seq, delivery.oldest_call_seq, delivery.calls.size()};
  offset_ = write_delivery_bytes(file_.get(), offset_, std::as_bytes(std::span(&stored, 1)));
  offset_ = write_delivery_bytes(file_.get(), offset_, std::as_bytes(std::span(delivery.calls)));
}

const detail::AcceptedDelivery* DeliveryFile::find(std::uint64_t seq) {
  if (const std::uint64_t batch = running_batch_(); batch != batch_) read_batch(batch);
  const auto found = deliveries_.find(seq);
  return found != deliveries_.end() ? &found->second : nullptr;
}

std::uint64_t DeliveryFile::finished_by_baseline() const {
  return static_cast<std::uint64_t>(::lseek(file_.get(), 0, SEEK_CUR));
}

void DeliveryFile::read_batch(std::uint64_t batch) {
  while (finished_by_baseline() < batch) std::this_thread::sleep_for(std::chrono::milliseconds(1));
  batch_ = batch;
  deliveries_.clear();
  StoredDelivery stored;
  while (read_delivery_bytes(file_.get(), offset_, std::as_writable_bytes(std::span(&stored, 1))) &&
         stored.batch <= batch) {
    offset_ += off_t{sizeof stored};
    detail::AcceptedDelivery delivery{stored.seq, stored.oldest_call_seq};
    delivery.calls.resize(stored.calls);
    const std::span<std::byte> calls = std::as_writable_bytes(std::span(delivery.calls));
    const bool is_complete = read_delivery_bytes(file_.get(), offset_, calls);
    LOCKSTEP_ASSERT(is_complete, "the baseline must have written the deliveries of a finished batch");
    offset_ += std::ssize(calls);
    deliveries_[stored.seq] = std::move(delivery);
  }
  ::fallocate(file_.get(), FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE, 0, offset_);  // A failure only wastes memory.
}

}  // namespace lockstep
