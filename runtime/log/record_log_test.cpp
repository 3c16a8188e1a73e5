// SPDX-License-Identifier: Apache-2.0
#include "runtime/log/record_log.hpp"

#include <unistd.h>

#include <algorithm>
#include <filesystem>
#include <thread>
#include <utility>

#include "base/testing/results.hpp"
#include "base/testing/skip.hpp"
#include "runtime/log/log_writer.hpp"
#include "runtime/log/testing/log_test_support.hpp"

namespace lockstep::record_log_test {

using namespace lockstep::log_test;

/// Checks that each producer's records are intact and in order. Returns the count per producer.
std::vector<std::uint64_t> records_by_producer(const Bytes& bytes, std::uint32_t producers) {
  std::vector<std::uint64_t> next(producers);
  std::size_t at = 0;
  while (at + sizeof(RecordStart) <= bytes.size()) {
    RecordStart start;
    std::memcpy(&start, bytes.data() + at, sizeof start);
    REQUIRE(start.producer < producers);
    REQUIRE(start.number == next[start.producer]);
    const Bytes expected = record(start.producer, next[start.producer]++);
    REQUIRE(at + expected.size() <= bytes.size());
    REQUIRE(std::memcmp(bytes.data() + at, expected.data(), expected.size()) == 0);
    at += expected.size();
  }
  CHECK(at == bytes.size());
  return next;
}

TEST_CASE("flush writes all appended records") {
  with_each_writer([](const RecordLogOptions& options) {
    const auto log = open_log(options);
    append_records(*log, 0, 100);
    REQUIRE(log->flush());
    CHECK(content(options.path) == records(0, 0, 100));
    CHECK(log->counters().written_bytes == records(0, 0, 100).size());
    REQUIRE(log->close());
    CHECK(content(options.path) == records(0, 0, 100));
  });
}

TEST_CASE("close writes unflushed records") {
  with_each_writer([](const RecordLogOptions& options) {
    const auto log = open_log(options);
    append_records(*log, 0, 100);
    REQUIRE(log->close());
    CHECK(content(options.path) == records(0, 0, 100));
    CHECK(log->producer(0).append(record(0, 100)) == RecordLog::Append::failed);
  });
}

TEST_CASE("records stay intact and in order with a small ring and small buffers") {
  with_each_writer([](RecordLogOptions options) {
    options.ring_bytes = 1024;
    options.batch_records = 4;
    options.batch_bytes = 300;
    const auto log = open_log(options);
    append_records(*log, 0, 5120);
    REQUIRE(log->close());
    CHECK(content(options.path) == records(0, 0, 5120));
    CHECK(log->counters().writes >= 5120 / 4);
  });
}

TEST_CASE("records from eight producers keep their per-producer order") {
  constexpr std::uint32_t producers = 8;
  constexpr std::uint64_t each = 2000;
  with_each_writer([=](RecordLogOptions options) {
    options.producers = producers;
    options.ring_bytes = 4096;
    options.batch_records = 16;
    const auto log = open_log(options);
    std::vector<std::thread> threads;
    threads.reserve(producers);
    for (std::uint32_t producer = 0; producer < producers; ++producer) {
      threads.emplace_back([&log, producer] {
        for (std::uint64_t number = 0; number < each; ++number) {
          if (log->producer(producer).append(record(producer, number)) != RecordLog::Append::taken) return;
          if (number == each / 2 && !log->flush()) return;
        }
      });
    }
    for (std::thread& thread : threads) thread.join();
    REQUIRE(log->close());
    CHECK(records_by_producer(content(options.path), producers) == std::vector<std::uint64_t>(producers, each));
    CHECK(log->counters().appended_records == producers * each);
  });
}

TEST_CASE("flush writes the caller's records while another thread appends") {
  with_each_writer([](RecordLogOptions options) {
    options.producers = 2;
    options.ring_bytes = 4096;
    const auto log = open_log(options);
    std::atomic<bool> enough{false};
    std::thread other([&] {
      for (std::uint64_t number = 0; !enough.load(std::memory_order_relaxed); ++number) {
        if (log->producer(1).append(record(1, number)) != RecordLog::Append::taken) return;
        std::this_thread::sleep_for(std::chrono::microseconds(20));
      }
    });
    // Search the file only at the end. On a slow machine, it would grow faster than it can be searched.
    std::vector<std::uint64_t> flushed_bytes;
    for (std::uint64_t number = 0; number < 20; ++number) {
      append_records(*log, 0, 1, number);
      flushed_bytes.push_back(log->flush() ? std::filesystem::file_size(options.path) : 0);
    }
    enough = true;
    other.join();
    const Bytes file = content(options.path);
    std::uint64_t found = 0;
    for (std::uint64_t number = 0; number < 20; ++number)
      if (std::ranges::search(std::span(file).first(flushed_bytes[number]), record(0, number))) ++found;
    CHECK(found == 20);
    REQUIRE(log->close());
  });
}

TEST_CASE("a reopened log appends to the existing file") {
  with_each_writer([](const RecordLogOptions& options) {
    {
      const auto log = open_log(options);
      append_records(*log, 0, 10);
    }
    const auto log = open_log(options);
    append_records(*log, 0, 10, 10);
    REQUIRE(log->close());
    CHECK(content(options.path) == records(0, 0, 20));
  });
}

TEST_CASE("a closed log is unlocked while the kernel still refers to its file") {
  with_each_writer([](const RecordLogOptions& options) {
    const auto log = open_log(options);
    // A duplicate descriptor keeps the file open, as a completed io_uring request briefly can.
    Descriptor duplicate;
    std::error_code ignored;
    for (const auto& entry : std::filesystem::directory_iterator("/proc/self/fd"))
      if (std::filesystem::equivalent(entry, options.path, ignored) && !duplicate.is_open())
        duplicate = Descriptor(::dup(std::stoi(entry.path().filename())));
    REQUIRE(duplicate.is_open());
    REQUIRE(log->close());
    CHECK(RecordLog::open(options));
  });
}

TEST_CASE("the old file stays locked if the log cannot open a new one") {
  with_each_writer([](RecordLogOptions options) {
    const auto log = open_log(options);
    const std::string rotated = options.path + ".1";
    std::filesystem::rename(options.path, rotated);
    std::filesystem::create_directory(options.path);
    log->reopen();
    for (int i = 0; i < 2; ++i) REQUIRE(log->flush());  // The first flush may finish before the log tries to reopen.
    std::filesystem::remove(std::exchange(options.path, rotated));
    CHECK_FALSE(RecordLog::open(options));
  });
}

TEST_CASE("a record larger than the write buffer is written intact") {
  with_each_writer([](RecordLogOptions options) {
    options.batch_bytes = 1000;
    const auto log = open_log(options);
    Bytes expected = record(0, 0);
    Bytes long_record(10'000);
    for (std::size_t i = 0; i < long_record.size(); ++i) long_record[i] = static_cast<std::byte>(i * 7 / 3);
    append_records(*log, 0, 1);
    CHECK(log->producer(0).append(long_record) == RecordLog::Append::taken);
    REQUIRE(log->close());
    expected.append_range(long_record);
    CHECK(content(options.path) == expected);
  });
}

TEST_CASE("an empty record is ignored and an oversized record is rejected and counted") {
  with_each_writer([](RecordLogOptions options) {
    options.ring_bytes = 1024;
    const auto log = open_log(options);
    CHECK(log->producer(0).append({}) == RecordLog::Append::taken);
    CHECK(log->producer(0).append(Bytes(1024 / 2 - 8)) == RecordLog::Append::taken);
    CHECK(log->producer(0).append(Bytes(1024 / 2 - 7)) == RecordLog::Append::too_long);
    REQUIRE(log->close());
    CHECK(content(options.path) == Bytes(1024 / 2 - 8));
    CHECK(log->counters().appended_records == 1);
    CHECK(log->counters().dropped_records == 1);
  });
}

TEST_CASE("two logs cannot open the same file") {
  with_each_writer([](const RecordLogOptions& options) {
    const auto log = open_log(options);
    check_error(RecordLog::open(options), ErrorCode::busy, options.path);
  });
}

TEST_CASE("the error from open() names the invalid option") {
  const ScratchDirectory directory;
  const std::string path = directory.file("log");
  const auto rejection = [](const RecordLogOptions& options) {
    const auto opened = RecordLog::open(options);
    return opened ? std::string() : opened.error().message;
  };
  CHECK(rejection({}).find("path") != std::string::npos);
  CHECK(rejection({.path = directory.file("none/log")}).find("ENOENT") != std::string::npos);
  CHECK(rejection({.path = path, .producers = 0}).find("producers") != std::string::npos);
  CHECK(rejection({.path = path, .batch_records = 0}).find("batch_records") != std::string::npos);
  CHECK(rejection({.path = path, .batch_bytes = 0}).find("batch_bytes") != std::string::npos);
  CHECK(rejection({.path = path, .ring_bytes = std::size_t{1} << 32U}).find("ring_bytes") != std::string::npos);
  CHECK(rejection({.path = path, .sqpoll_cpu = 0}).find("io_uring writer") != std::string::npos);
  CHECK(rejection({.path = path, .writer = RecordLogOptions::Writer::uring, .sqpoll_cpu = 0, .sqpoll_idle_ms = 0})
            .find("sqpoll_idle_ms") != std::string::npos);
}

TEST_CASE("io_uring kernel polling (SQPOLL) is rejected without a dedicated CPU") {
  const std::vector<int> two{0, 1};
  const std::vector<int> three{0, 1, 4};
  CHECK(!check_polling_cpu(1, two, 2));
  CHECK(check_polling_cpu(1, two, 2).error().message.find("dedicated CPU") != std::string::npos);
  CHECK(check_polling_cpu(4, three, 2));
  CHECK(!check_polling_cpu(4, three, 3));
  CHECK(check_polling_cpu(2, three, 2).error().message.find("may not use") != std::string::npos);
}

TEST_CASE("no records are lost when the io_uring polling thread is forced onto a shared CPU") {
  const ScratchDirectory directory;
  cpu_set_t set;
  REQUIRE(sched_getaffinity(0, sizeof set, &set) == 0);
  int cpu = 0;
  while (!CPU_ISSET(static_cast<unsigned>(cpu), &set)) ++cpu;
  RecordLogOptions options{.path = directory.file("log"),
                           .ring_bytes = 4096,
                           .batch_records = 64,
                           .writer = RecordLogOptions::Writer::uring,
                           .sqpoll_cpu = cpu,
                           .sqpoll_idle_ms = 1,
                           .sqpoll_forced = true};
  auto log = RecordLog::open(options);
  if (!log && log.error().code == ErrorCode::unsupported) {
    report_skip("io_uring is unavailable");
    return;
  }
  REQUIRE_MESSAGE(log, log.error().message);
  append_records(**log, 0, 1000);
  REQUIRE((*log)->flush());
  std::this_thread::sleep_for(std::chrono::milliseconds(20));  // Let the SQPOLL thread go to sleep.
  append_records(**log, 0, 1000, 1000);
  REQUIRE((*log)->close());
  CHECK(content(options.path) == records(0, 0, 2000));
}

}  // namespace lockstep::record_log_test
