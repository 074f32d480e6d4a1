//! Tests of the web page, over plain HTTP and in a browser.

pub mod browser;
mod days;
mod every_button;
pub mod fleet_page;
pub mod forms;
mod household;
mod household_steps;
mod lockout;
mod proxy_login;
pub mod restore_pages;
pub mod service;
pub mod unlock;
