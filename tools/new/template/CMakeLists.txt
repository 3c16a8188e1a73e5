cmake_minimum_required(VERSION 3.20)
set(CMAKE_BUILD_TYPE RelWithDebInfo CACHE STRING "Debug, Release or RelWithDebInfo")
set(CMAKE_EXPORT_COMPILE_COMMANDS ON)
project(project-name CXX)

find_package(lockstep 0.2 REQUIRED)
lockstep_add_schema(project-name-messages messages.fbs)
link_libraries(lockstep::lockstep project-name-messages)
add_compile_options(-Wall -Wextra)

# The same program, with instrumentation that guides `explore`.
add_executable(project-name-explore main.cpp counter.cpp)
target_compile_options(project-name-explore PRIVATE -fsanitize-coverage=trace-pc,trace-cmp)
target_precompile_headers(project-name-explore PRIVATE pch/sdk.hpp)

add_library(project-name-actors STATIC counter.cpp)
target_precompile_headers(project-name-actors PRIVATE pch/sdk.hpp)
link_libraries(project-name-actors)
add_executable(project-name main.cpp)
add_executable(project-name-test counter_test.cpp)

enable_testing()
add_test(NAME unit COMMAND project-name-test)
add_test(NAME explore COMMAND project-name-explore explore --runs 1000 --seed 1 --strict)
add_test(NAME lint COMMAND project-name lint)
add_test(NAME replay COMMAND "${CMAKE_CURRENT_SOURCE_DIR}/replay_test.sh" $<TARGET_FILE:project-name>)
