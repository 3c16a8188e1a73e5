# SPDX-License-Identifier: Apache-2.0
cmake_minimum_required(VERSION 3.20)
project(shelf CXX)

find_package(lockstep 0.1 REQUIRED)
lockstep_add_schema(messages shelf.fbs)

foreach(program shelf shelf_client shelf_test)
  add_executable(${program} ${program}.cpp)
  target_link_libraries(${program} PRIVATE lockstep::lockstep messages)
endforeach()

enable_testing()
add_test(NAME shelf COMMAND shelf_test)
